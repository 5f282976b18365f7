"""The deployment files of this checkout and of earlier releases."""

import os
import subprocess
from pathlib import Path

from runner.model import RELEASES

ROOT = Path(__file__).resolve().parents[4]


def run(*command, stdin=None, cwd=None, **variables):
    """The standard output of a command that must succeed."""
    result = subprocess.run(command, input=stdin, cwd=cwd, env=os.environ | variables, capture_output=True)
    assert result.returncode == 0, f"{command}: {(result.stdout + result.stderr).decode()[-3000:]}"
    return result.stdout


def unpack(directory, variable):
    """Writes there the source of the release whose binary `variable` names."""
    directory.mkdir()
    run("tar", "-x", stdin=run("git", "archive", RELEASES[variable], cwd=ROOT), cwd=directory)
    return directory
