"""An HTTP client and a headless browser for the dashboard's tests."""

import contextlib
import http.client
import json
import shutil
from urllib.parse import urlsplit

import pytest

# Half of a browser's processor time goes into its helper processes, and into
# the parts of its own window that are web pages.
_THRIFTY_FLAGS = (
    "no-zygote", "in-process-gpu", "disable-software-rasterizer",
    "disable-site-isolation-trials", "force-device-scale-factor=0.5",
    "enable-features=NetworkServiceInProcess2",
    "disable-features=BackForwardCache,RenderDocument,"
    "SpareRendererForSitePerProcess,PreloadTopChromeWebUI,InitialWebUI,"
    "WebUIOmniboxPopup,WebUIOmniboxAimPopup,WebUIReloadButton")


def request(url, method="GET", **headers):
    """Returns the status and the body."""
    parts = urlsplit(url)
    with contextlib.closing(
            http.client.HTTPConnection(parts.netloc, timeout=60)) as connection:
        connection.request(method, f"{parts.path}?{parts.query}",
                           headers=headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


def overview(url, job=""):
    return json.loads(request(f"{url}api/overview?job={job}")[1])


def start_browser():
    """Returns a Chromium that can reach only 127.0.0.1."""
    webdriver = pytest.importorskip("selenium.webdriver")
    driver = shutil.which("chromedriver") or pytest.skip("needs chromedriver")
    options = webdriver.ChromeOptions()
    options.ignore_local_proxy_environment_variables()
    for flag in ("headless", "no-sandbox", "disable-gpu", "no-proxy-server",
                 "disable-dev-shm-usage", "disable-background-networking",
                 "host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
                 "window-size=1400,1100", *_THRIFTY_FLAGS):
        options.add_argument(f"--{flag}")
    return webdriver.Chrome(
        service=webdriver.chrome.service.Service(driver), options=options)
