from graft import flow, task


@task(event_loop="asyncio", pickle=True)
async def fetch(): ...


@flow
def poll():
    fetch()
