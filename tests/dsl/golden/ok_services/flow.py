from datetime import timedelta

from graft import flow, shell

STORE = {
    "run": './store --port "$SERVICE_STORE_PORT" --dir "${SERVICE_STORE_DIR}"',
    "ready": './ping "$SERVICE_STORE_PORT"',
}
API = {"run": "./api", "ready": "./ping", "ready_timeout": timedelta(seconds=5)}


@flow
def served():
    shell("test", "./test", services={"store": STORE, "api": API})
