"""Renders the Prometheus configuration for a cluster from `riverbus init`."""

from __future__ import annotations

import json
from collections.abc import Sequence

from riverbus.runtime.provision.layout import Member

_TEMPLATE = """\
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [riverbus.rules.yml]  # from `riverbus config alerts`
scrape_configs:
  - job_name: riverbus
    scheme: https
    tls_config: {{ca_file: riverbus-ca.pem}}
    authorization: {{credentials_file: riverbus-token}}
    static_configs:
      - targets: {targets}
"""


def prometheus_config(members: Sequence[Member]) -> str:
    """Returns a configuration that scrapes these nodes and edges. Its paths are relative to its own directory."""
    return _TEMPLATE.format(targets=json.dumps([str(member.address("admin")) for member in members]))
