"""A flow that adds an event to the digests of several users."""

from batching import anotify

from graft import flow


@flow(sim={"params": {"number": 7, "followers": ["bob", "eve"]}})
async def comment(number: int, followers: list[str]) -> None:
    for user in followers:
        await anotify(user, f"comment-{number}")
