"""Every command and config that the documentation shows is one: options and keys exist and take these values."""

import re
import shlex
from pathlib import Path

import pytest
import typer

from raft_ray.checks import check_values
from raft_ray.cli import app
from raft_ray.config import settings
from raft_ray.config.manual_page import COMMON_KEYS, configuration_page
from raft_ray.config.scope import Scope

ROOT = Path(__file__).parents[3]
PROGRAM = typer.main.get_command(app)
PATTERNS = (
    *("README.md", "CONTRIBUTING.md", "docs/*.md", "configs/*.yaml", "cluster/*", "raft_ray/cli/*.py"),
    *("benchmarks/*.yaml", "benchmarks/peers/*.py"),
)


def shown(patterns=PATTERNS) -> list[str]:
    """What stands behind `raft-ray` on a line of its own or in backticks, up to a remark, and behind `submit.sh`."""
    found = []
    for path in (path for pattern in patterns for path in sorted(ROOT.glob(pattern))):
        text = re.sub(r"\\\n[\s#]*", "", path.read_text()).replace("\\[", "[").replace("\\n", "\n")
        text = re.sub(r"(`raft-ray[^`\n]*)\n\s*([^`\n]*`)", r"\1 \2", text)  # one that a paragraph has wrapped
        text = re.sub(r"(RAY_ADDRESS=\S+ )?cluster/submit.sh", "raft-ray run", text)
        for command in re.findall(r"(?:^[\s#\"]*|`)raft-ray ([a-z][^`\n]*)", text, re.MULTILINE):
            found.append(re.split(r"\s{2,}|\s[#>|]|\s\.\.", command)[0])
    return sorted({command for command in found if command.split()[0] in PROGRAM.commands})


@pytest.mark.parametrize("command", shown())
def test_a_command_that_is_shown_can_be_given(command: str) -> None:
    name, *arguments = shlex.split(command.partition(" -- ")[0])
    context = PROGRAM.commands[name].context_class(PROGRAM.commands[name], info_name=name)
    options, _, _ = PROGRAM.commands[name].make_parser(context).parse_args(arguments)
    config, keys = options.get("config"), list(options.get("overrides") or [])
    check_values(settings.load(config if config in settings.presets() else "raft", keys), Scope.NONE)


def test_a_config_that_is_shown_can_be_loaded(tmp_path):
    blocks = re.findall(r"```yaml\n(.*?)```", (ROOT / "docs" / "methods.md").read_text(), re.DOTALL)

    assert blocks
    for block in blocks:
        (tmp_path / "shown.yaml").write_text(block)
        check_values(settings.load(str(tmp_path / "shown.yaml")), Scope.NONE)


def test_the_documentation_shows_every_command():
    assert {command.split()[0] for command in shown()} == set(PROGRAM.commands)
    assert "doctor --gpu" in shown(["docs/*.md"])


def test_the_page_of_keys_opens_with_common_keys_that_exist():
    opening, reference = configuration_page().split("\n## ", 2)[1:]
    for key in COMMON_KEYS:
        assert f"[`{key}`]" in opening
        assert f"**`{key}`**" in reference
        assert not key.startswith("learner.") or key in settings.load("auto", []).run.auto


def test_the_page_of_keys_is_current():
    assert (ROOT / "docs" / "configuration.md").read_text() == configuration_page(), "run make format"
