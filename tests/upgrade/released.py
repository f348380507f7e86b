"""The files of the previous release, from git."""

import re
import subprocess

from tests.docs.guides import ROOT

[COMMIT] = re.findall(r"^PREVIOUS_COMMIT := (\w+)", (ROOT / "tools/make/release.mk").read_text(), re.MULTILINE)


def extract(folder, *paths):
    archive = subprocess.check_output(["git", "archive", COMMIT, *paths], cwd=ROOT)
    subprocess.run(["tar", "--extract"], input=archive, cwd=folder, check=True)
