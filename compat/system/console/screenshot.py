"""Takes docs/using/console.png: the overview of `ottla demo`, some minutes after its start. Needs
pngquant.

compat/system/console/screenshot target/release/ottla [MINUTES]
"""

import re
import subprocess
import sys
import time

from compat.lib import toolchains
from compat.lib.paths import ROOT


def take(url):
    with toolchains.playwright().sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=toolchains.chromium())
        page = browser.new_page(
            viewport={"width": 1280, "height": 800}, color_scheme="light", reduced_motion="reduce"
        )
        page.goto(url)
        page.get_by_label("Username").fill("demo")
        page.get_by_label("Password").fill("demo")
        page.keyboard.press("Enter")
        page.wait_for_selector("canvas")
        page.wait_for_load_state("networkidle")
        page.wait_for_timeout(3000)
        return page.screenshot()


def main(program, minutes="3"):
    with subprocess.Popen(
        [program, "demo", "--port=0", "--console-port=0"],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        text=True,
    ) as demo:
        try:
            url = next(
                found[0] for line in demo.stdout if (found := re.search(r"http://\S+", line))
            )
            time.sleep(60 * float(minutes))
            picture = take(url)
        finally:
            demo.terminate()
    (ROOT / "docs/using/console.png").write_bytes(
        subprocess.run(
            ["pngquant", "--strip", "-"], input=picture, stdout=subprocess.PIPE, check=True
        ).stdout
    )


if __name__ == "__main__":
    main(*sys.argv[1:])
