from graft import flow, sleep


@flow
async def wait(seconds: int = 1) -> int:
    await sleep(seconds)
    return seconds
