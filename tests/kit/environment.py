"""Keeps the user's HTTP proxy away from the tests, whose servers it can't reach."""

PROXY_VARIABLES = ("https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY", "http_proxy", "HTTP_PROXY")
INSTALLER_VARIABLES = ("PIP_PROXY", "CARGO_HTTP_PROXY", "npm_config_https_proxy")


def keep_proxy_for_installers(environment):
    """Removes the proxy from an environment, but for the package managers that some tests run."""
    proxies = {name: environment.pop(name, "") for name in PROXY_VARIABLES}
    for_registries = [url for name, url in proxies.items() if url and name.lower() != "http_proxy"]
    if for_registries:
        for name in INSTALLER_VARIABLES:
            environment.setdefault(name, for_registries[0])
