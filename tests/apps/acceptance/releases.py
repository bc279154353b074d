"""The releases of the shop, each an edit of its predecessor's `flows.py`."""

import shutil
from pathlib import Path

SOURCE = Path(__file__).with_name("shop")
WITHDRAWN = 5
"""The release that cannot replay earlier runs. Later ones do not have its edit."""

PRICE = "    quote = await price("
RETURN = '    return {"cents"'

EDITS = {
    # The body of a task.
    1: [("count * 100", "100 * count")],
    # An added argument.
    2: [("count: int) -> Quote", 'count: int, region: str = "") -> Quote'), ("price(count)", 'price(count, "EU")')],
    # An added field, in a recorded result that is also a recorded argument.
    3: [("    cents: int\n", '    cents: int\n    currency: str = "EUR"\n')],
    # A patched call before the waits.
    4: [(PRICE, f'    if graft.patched("screen"):\n        notes.append(await note("screen"))\n{PRICE}')],
    # A call that should have been patched.
    WITHDRAWN: [("    notes = []\n", "    notes = []\n    await audit()\n")],
    # An added param.
    6: [("bool = False) -> dict", 'bool = False, channel: str = "web") -> dict')],
    # A patched call after the waits.
    7: [(RETURN, f'    if graft.patched("thank"):\n        notes.append(await note("thank"))\n{RETURN}')],
    # A task's options.
    8: [("@graft.task\ndef pack", "@graft.task(retry=graft.Retry(3))\ndef pack")],
    # An added argument of the `once` task.
    9: [("quote: Quote)", 'quote: Quote, memo: str = "")'), ("charge(quote)", "charge(quote, channel)")],
    # An added flow.
    10: [("@app.flow\nasync def report", "@app.flow\nasync def ping() -> None: ...\n\n\n@app.flow\nasync def report")],
}


def write_release(number, directory):
    """Write the package `shop` of a release into `directory`. Release 0 is the unedited one."""
    shutil.copytree(SOURCE, directory / "shop", ignore=shutil.ignore_patterns("__pycache__"))
    edits = [('release="r0"', f'release="r{number}"')]
    for earlier in range(1, number + 1):
        if earlier != WITHDRAWN or number == WITHDRAWN:
            edits += EDITS[earlier]
    flows = directory / "shop" / "flows.py"
    text = flows.read_text()
    for old, new in edits:
        assert text.count(old) == 1, old
        text = text.replace(old, new)
    flows.write_text(text)
