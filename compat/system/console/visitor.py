"""A person in front of Chromium. It counts the steps of a task, and records everything that goes
wrong in the page.
"""

from urllib.parse import quote

from compat.lib import toolchains
from compat.lib.beside import PATIENCE
from compat.system.console.deployment import node_modules
from compat.system.console.shop import PASSWORD

# The widths of the screens in pixels.
DESKTOP = 1280
PHONE = 390
TIMEOUT_MS = 15_000 * PATIENCE
REPORT_VIOLATIONS = (
    "addEventListener('securitypolicyviolation', (event) => console.error(`CSP:"
    " ${event.violatedDirective} ${event.blockedURI}`))"
)
# Runs the accessibility checker axe-core, and describes up to three elements per violated rule.
RUN_AXE = """async () => {
    const {violations} = await axe.run({preload: false, resultTypes: ["violations"]});
    const describe = (id, node) => `${id}: ${node.html.slice(0, 200)} ${node.failureSummary}`;
    return violations.flatMap(({id, nodes}) => nodes.slice(0, 3).map((node) => describe(id, node)));
}"""
EXCESS_WIDTH = "document.documentElement.scrollWidth - document.documentElement.clientWidth"


def expect(locator):
    """Playwright's assertions, which wait until they hold."""
    return toolchains.playwright().expect(locator)


def route(*segments):
    """Returns the fragment of a screen's URL."""
    return "#/" + "/".join(quote(str(segment), safe="") for segment in segments)


class Visitor:
    """A browser profile with one page. `steps` counts the calls of click(), fill() and choose().

    The phone has the dark theme, so that the two widths also cover both themes.
    """

    def __init__(self, browser, url, width, **options):
        self.url = url
        self.width = width
        self.context = browser.new_context(
            viewport={"width": width, "height": 844},
            ignore_https_errors=True,
            has_touch=width == PHONE,
            timezone_id="UTC",
            locale="en-US",
            reduced_motion="reduce",
            color_scheme="dark" if width == PHONE else "light",
            **options,
        )
        self.context.set_default_timeout(TIMEOUT_MS)
        self.context.add_init_script(REPORT_VIOLATIONS)
        self.page = self.context.new_page()

        self.main = self.page.get_by_role("main")
        self.dialog = self.page.get_by_role("dialog")
        # The open record is beside the list, or a dialog on a phone.
        self.record = self.page.get_by_label("Record", exact=True)

        self.steps = 0
        # Console errors, which include failed requests and CSP reports; exceptions; and calls of
        # `alert`.
        self.errors = []
        self.page.on("console", self._on_console_message)
        self.page.on("pageerror", self._on_exception)
        self.page.on("dialog", self._on_alert)

    def _on_exception(self, error):
        self.errors.append(f"exception: {error.stack}")

    def _on_alert(self, alert):
        self.errors.append(f"alert: {alert.message}")
        alert.dismiss()

    def _on_console_message(self, message):
        if message.type == "error":
            self.errors.append(f"{message.text} ({message.location['url']})")

    def open(self, fragment=""):
        """Loads the page anew, as a shared link does."""
        self.page.goto("about:blank")
        self.page.goto(self.url + fragment)
        self.wait_until_loaded()

    def wait_until_loaded(self):
        expect(self.page.locator("h1")).to_be_visible()
        expect(self.page.locator(".loading")).to_have_count(0)

    def submit_login(self, user, password=PASSWORD):
        self.page.get_by_label("Username").fill(user)
        self.page.get_by_label("Password").fill(password)
        self.page.get_by_role("button", name="Log in", exact=True).click()

    def log_in(self, user):
        self.open()
        self.submit_login(user)
        expect(self.page.locator(".shell")).to_be_visible()
        self.wait_until_loaded()
        return self

    def api(self, path):
        """Sends a GET request from the page. Returns its status and text."""
        return self.page.evaluate(
            "async (url) => { const response = await fetch(url); return [response.status, await"
            " response.text()]; }",
            f"api/v1/{path}",
        )

    def click(self, locator):
        self.steps += 1
        locator.click()

    def fill(self, locator, text, then_enter=False):
        self.steps += 1
        locator.fill(text)
        if then_enter:
            locator.press("Enter")

    def choose(self, locator, label):
        self.steps += 1
        locator.select_option(label=label)

    def find(self, name):
        """Opens a resource through the quick search, in two steps."""
        self.click(self.page.get_by_role("banner").get_by_role("button", name="Search"))
        self.fill(self.dialog.get_by_role("combobox"), name, then_enter=True)
        expect(self.dialog).to_have_count(0)

    def link(self, name):
        return self.main.get_by_role("link", name=name, exact=True)

    def button(self, name):
        return self.main.get_by_role("button", name=name, exact=True)

    def search_records(self, text):
        self.fill(self.main.get_by_label("Search records"), text, then_enter=True)

    def apply(self, button, *preview):
        """Applies the change of the open dialog, whose preview must contain these texts."""
        for text in preview:
            expect(self.dialog.get_by_role("region", name="Preview")).to_contain_text(text)
        submit = self.dialog.get_by_role("button", name=button, exact=True)
        expect(submit).to_be_enabled()
        assert self.faults() == []
        self.click(submit)
        expect(self.dialog).to_have_count(0)

    def row(self, text):
        return self.main.get_by_role("row").filter(has_text=text)

    def take_errors(self):
        errors, self.errors = self.errors, []
        return errors

    def faults(self):
        """Returns the faults of the current screen: errors, injected elements, sideways scrolling,
        and the findings of axe-core.
        """
        self.wait_until_loaded()
        found = [
            f"error state: {text}"
            for text in self.page.locator("[role=alert] > .empty").all_inner_texts()
        ]
        if self.page.locator("[data-injected], body script").count():
            found.append("data has become an element")

        excess_px = self.page.evaluate(EXCESS_WIDTH)
        if excess_px > 0:
            found.append(f"scrolls sideways by {excess_px} px")

        if not self.page.evaluate("'axe' in window"):
            self.page.evaluate((node_modules() / "axe-core" / "axe.min.js").read_text())
        return found + self.page.evaluate(RUN_AXE) + self.take_errors()
