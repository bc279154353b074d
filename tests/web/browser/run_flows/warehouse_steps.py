"""The steps of a flow that has something to show in every view of the run page."""


def extract(table, batches):
    for batch in range(batches):
        print(f"\x1b[32mread\x1b[0m {table} batch {batch:04} (500 rows)")
    return {"rows": batches * 500, "snapshot": 9007199254740993}


def list_stores(count):
    return [f"store-{number:03}" for number in range(count)]


def aggregate(store):
    return {"store": store, "cents": 1200}


def load(table, rows):
    print(f"loading {rows} rows into {table}")
    raise ConnectionError(f"{table} is locked by another session")
