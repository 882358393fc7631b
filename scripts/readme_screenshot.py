"""Take the README's screenshot of the web page, on a temporary instance under a light load.

    python -m scripts.readme_screenshot

It needs Chromium and the tests' requirements, and takes five minutes, which is the range of the plots.
"""

import argparse
import io
import math
import os
import random
import subprocess
import sys
import time
from pathlib import Path

from PIL import Image

import shmcache
from tests.support.browser import chromium, set_size
from tests.support.instance import running_instance

PICTURE = Path(__file__).resolve().parents[1] / "docs/assets/web-page.png"
WIDTH, HEIGHT = 1400, 880
WATCHED_S = 15
"""The page samples hot keys only while it is open."""


def run_shop(cache: shmcache.Cache, seconds: float) -> None:
    """Serve a few thousand requests a second, with a skewed choice of products and users."""

    @cache.memoize(ttl=120, key="price:{product}")
    def price(product: int) -> float:
        time.sleep(0.002)
        return product / 100

    @cache.memoize(ttl=300, key="page:{product}")
    def page(product: int) -> str:
        time.sleep(0.005)
        return "x" * 8000

    end = time.monotonic() + seconds
    while (now := time.monotonic()) < end:
        for _ in range(round(100 + 30 * math.sin(now / 20))):
            product, user = int(random.paretovariate(0.6)) % 3000, int(random.paretovariate(0.3)) % 50_000
            price(product)
            page(product // 2)
            if cache.get(f"session:{user}") is None:
                cache.set(f"session:{user}", "x" * 900, ttl=600)
        time.sleep(0.05)


def main() -> None:
    parser = argparse.ArgumentParser(description="Take the README's screenshot of the web page.")
    parser.add_argument("--seconds", type=float, default=300, help="duration of the load")
    seconds = parser.parse_args().seconds
    with (
        running_instance(name=f"shop-{os.getpid()}", workers=2, memory="64MB", page="0") as instance,
        shmcache.Cache(instance.url) as cache,
    ):
        run_shop(cache, seconds - WATCHED_S)
        address = subprocess.check_output(
            [sys.executable, "-m", "shmcache.cli", "page", instance.name], text=True
        )
        with chromium() as browser:
            set_size(browser, WIDTH, HEIGHT)
            browser.execute_cdp_cmd("Emulation.setScrollbarsHidden", {"hidden": True})
            browser.get(address.strip())
            run_shop(cache, WATCHED_S)
            browser.find_element("css selector", "[data-range=minutes]").click()
            screenshot = Image.open(io.BytesIO(browser.get_screenshot_as_png()))
    screenshot.convert("RGB").quantize(256, Image.Quantize.MAXCOVERAGE).save(PICTURE, optimize=True)


if __name__ == "__main__":
    main()
