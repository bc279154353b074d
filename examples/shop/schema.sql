CREATE TABLE stock (
    item TEXT PRIMARY KEY,
    cents INTEGER NOT NULL,
    available INTEGER NOT NULL
);

CREATE TABLE sales (
    order_id TEXT PRIMARY KEY,
    cents INTEGER NOT NULL,
    tracking TEXT NOT NULL
);

INSERT INTO stock VALUES ('mug', 799, 100), ('kettle', 3490, 2);
