"""The deployment files of this checkout and of 0.3.0."""

import os
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]
COMMIT = "b62b4d8"


def run(*command, stdin=None, cwd=None, **variables):
    """The standard output of a command that must succeed."""
    result = subprocess.run(command, input=stdin, cwd=cwd, env=os.environ | variables, capture_output=True)
    assert result.returncode == 0, f"{command}: {(result.stdout + result.stderr).decode()[-3000:]}"
    return result.stdout


def unpack(directory):
    """Writes the source of 0.3.0 there."""
    directory.mkdir()
    run("tar", "-x", stdin=run("git", "archive", COMMIT, cwd=ROOT), cwd=directory)
    return directory
