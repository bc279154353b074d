from graft import flow, task


@task(event_loop="asyncio")
async def fetch(): ...


@flow
def poll():
    fetch()
