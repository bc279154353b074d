"""Chromium and a `graft ui` process, for the browser tests and the screenshots."""

import os
import re
import shutil
import signal
import subprocess
import tempfile
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

from attrs import frozen
from playwright.sync_api import BrowserContext, expect, sync_playwright

from graft.storage.lock import LOCK, read_lock_owner
from tests.support.forking import SCRIPT, start_forked
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until_sync

NODE_MODULES = Path(__file__).resolve().parents[3] / "graft/web/ui/node_modules"
AXE = NODE_MODULES / "axe-core/axe.min.js"
THEMES = ("dark", "light")
PHONE = {"width": 390, "height": 844}
LOOPBACK = ("127.0.0.1", "localhost")
# Chromium would load these two pages of its address bar for each profile, which costs over a second of CPU time.
ADDRESS_BAR_FEATURES = ["WebUIOmniboxPopup", "WebUIOmniboxAimPopup"]
# Only the last `--disable-features` counts, so ours repeats the features that Playwright disables on Linux.
PLAYWRIGHT_FEATURES = """
    AimEnabled AvoidCorsURLLoaderRestartOnRedirect AvoidUnnecessaryBeforeUnloadCheckSync DestroyProfileOnBrowserClose
    HttpsFirstBalancedModeAutoEnable HttpsUpgrades LensOverlay MediaRouter NetworkTimeServiceQuerying OptimizationHints
    PaintHolding PreconnectToSearch SuppressFullscreenFromUnfocusedView ThirdPartyStoragePartitioning
""".split()  # noqa: SIM905
CHROMIUM_FLAGS = [
    f"--disable-features={','.join(ADDRESS_BAR_FEATURES + PLAYWRIGHT_FEATURES)}",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-quic",
    "--disable-gpu",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
]


def is_available():
    return shutil.which("chromium") and AXE.exists()


@contextmanager
def open_browser():
    expect.set_options(timeout=DEFAULT_TIMEOUT_SECONDS * 1000)
    with (
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=shutil.which("chromium"), args=CHROMIUM_FLAGS) as browser,
    ):
        yield browser


@contextmanager
def open_page(browser, **options):
    """Yield a page in a new profile. Fail on exit if it logged an error or requested anything beyond loopback."""
    problems = []

    def check_message(message):
        # Chromium also logs error responses, which the UI handles.
        if message.type == "error" and not message.text.startswith("Failed to load resource"):
            problems.append(message.text)

    def check_request(request):
        if urlsplit(request.url).hostname not in LOOPBACK:
            problems.append(f"requested {request.url}")

    defaults = {"viewport": {"width": 1360, "height": 860}, "reduced_motion": "reduce", "locale": "en-US"}
    with browser.new_context(**defaults | options) as context:
        context.set_default_timeout(DEFAULT_TIMEOUT_SECONDS * 1000)
        page = context.new_page()
        page.on("console", check_message)
        page.on("request", check_request)
        page.on("pageerror", lambda error: problems.append(error.stack))
        yield page
    assert not problems, problems


def wait_until_loaded(page):
    expect(page.locator("main")).to_be_visible()
    expect(page.locator(".skeleton")).to_have_count(0)


def check_accessibility(page):
    """Fail if axe-core finds a serious or critical violation in either theme."""
    wait_until_loaded(page)
    if not page.evaluate("'axe' in window"):
        page.evaluate(AXE.read_text())
    for theme in THEMES:
        page.emulate_media(color_scheme=theme)
        rules = {"runOnly": ["color-contrast"]} if theme == "dark" else {}
        options = {"resultTypes": ["violations"], "preload": False, **rules}
        serious = [
            (violation["id"], node["html"], node["failureSummary"])
            for violation in page.evaluate("async options => (await axe.run(options)).violations", options)
            if violation["impact"] in ("serious", "critical")
            for node in violation["nodes"]
        ]
        assert not serious, f"{theme} theme: {serious}"


@frozen
class Ui:
    """A running `graft ui`: the owner's and the read-only URL without a trailing slash, and the owner's profile."""

    url: str
    shared_url: str
    owner: BrowserContext

    def open(self, page, path="/"):
        """Open `path` as the owner."""
        page.context.add_cookies(self.owner.cookies())
        page.goto(self.url + path)

    def get(self, path, **query):
        return _body(self.owner.request.get(f"{self.url}/api/v1{path}", params=query))

    def post(self, path, **body):
        return self.send("POST", path, body)

    def send(self, method, path, body=None):
        headers = {"X-CSRF-Token": self.get("/session")["csrf_token"] or ""}
        return _body(self.owner.request.fetch(f"{self.url}/api/v1{path}", method=method, data=body, headers=headers))


def _body(response):
    assert response.ok, response.text()
    return response.json() if response.body() else None


@contextmanager
def serve_ui(data, browser, **process_options):
    """Run `graft ui` on a data directory, or with None on `GRAFT_SERVER`, and sign in through the one-time link."""
    command = [SCRIPT, "ui", *(["--data", str(data)] if data else []), "--listen", "127.0.0.1:0"]
    with (
        tempfile.NamedTemporaryFile() as log,
        start_forked(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **process_options) as process,
    ):

        def printed_links():
            output = Path(log.name).read_text()
            assert process.poll() is None, output
            links = re.findall(r"(http://\S+)\s", output)
            return len(links) == 2 and links

        try:
            shared_link, owner_link = sorted(until_sync(printed_links), key=len)
            with browser.new_context() as owner:
                yield Ui(owner.request.get(owner_link).url.rstrip("/"), shared_link.rstrip("/"), owner)
        finally:
            process.send_signal(signal.SIGINT)
            try:
                process.wait(DEFAULT_TIMEOUT_SECONDS)
            finally:
                process.kill()
                if data:
                    _stop_daemon(Path(data))


def _stop_daemon(data):
    """Stop the daemon that `graft ui` started, which a schedule or trigger would keep alive."""
    owner = read_lock_owner(data / LOCK)
    if owner and "--detach" in owner.command and owner.is_alive():
        with suppress(ProcessLookupError):
            os.kill(owner.pid, signal.SIGTERM)
        until_sync(lambda: not owner.is_alive())
