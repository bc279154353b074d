"""Importers for crontabs and GitHub Actions workflows."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping
from pathlib import Path
from textwrap import dedent
from typing import Any

import pytest
from hypothesis import strategies as st

from graft.config.syntax import parse
from graft.errors import UsageError
from graft.testing import play
from graft_dsl import compile_text
from graft_dsl.importers.crontab import import_crontab
from graft_dsl.importers.github_actions import import_workflow
from graft_dsl.importers.github_expressions import Untranslatable, translate_expression
from graft_dsl.importers.github_operands import Operand
from tests.support.matrices import sampled

WORKFLOW = """\
name: CI
on:
  push: { branches: [main] }
  schedule: [{ cron: '0 6 * * 1-5' }]
  workflow_dispatch:
    inputs:
      level: { type: choice, options: [quick, full], description: How much }
env: { MODE: ci }
concurrency: { group: "${{ github.ref }}", cancel-in-progress: true }
jobs:
  test:
    strategy:
      max-parallel: 2
      matrix:
        python: ['3.11', '3.12']
        os: [linux, mac]
        exclude: [{ python: '3.11', os: mac }]
    steps:
      - uses: actions/checkout@v4
      - name: Install
        run: echo "${{ matrix.python }}"
      - id: t
        run: make "$LEVEL"
        env: { LEVEL: "${{ inputs.level }}" }
        timeout-minutes: 10
  lint:
    steps: [{ run: make lint, continue-on-error: true }]
  deploy:
    needs: [test, lint]
    if: github.ref == 'refs/heads/main' && needs.lint.result == 'success'
    steps:
      - run: ./deploy.sh "$TOKEN"
        env: { TOKEN: "${{ secrets.DEPLOY_TOKEN }}" }
      - uses: other/notify@v1
"""


def imported(text: str) -> Any:
    draft = import_workflow(parse(dedent(text), "yaml").tree, "ci")
    compile_text(draft.text())
    return draft


def test_invalid_workflow_is_rejected_with_its_location() -> None:
    with pytest.raises(UsageError, match=r"Expected `str`, got `object` - at `\$.jobs\[...\].needs\[0\]`"):
        imported("jobs: { a: { needs: [{ b: c }] } }")
    with pytest.raises(UsageError, match="missing required field `jobs`"):
        imported("name: CI")
    with pytest.raises(UsageError, match="18446744073709551615 has more than 64 bits"):
        imported("jobs: { a: { strategy: { matrix: { n: [18446744073709551615] } }, steps: [{ run: make }] } }")


def test_checkout_only_job_still_becomes_a_node() -> None:
    assert imported("jobs: { a: { steps: [{ uses: actions/checkout@v4 }] } }").document["nodes"]["a"]


GIT_CHANGES = [
    "git add -A",
    'git -C "$PWD" -c user.name="A B" commit -m x',
    "test -z $(git status -s) || /usr/bin/git \\\n  push",
    'echo "$(git stash)"',
    "bash -c 'git reset --hard'",
    'subprocess.run(["git", "push"])',
    "git config user.name Robot",
    "git config --unset user.name",
    "git tag v1",
    "git branch -D main",
    "git remote set-url origin x",
    "git fetch --depth=1",
    "git $COMMAND",
    "git config --global user.name Robot",
    "git clone $URL /tmp/x && (cd /tmp/x && git pull) && git reset --hard",
    "git clone $URL /tmp/x && cd /tmp/x\ngit reset --hard",  # `-e` does not stop the script if the clone fails.
    "git clone $URL /tmp/x; cd /tmp/x; cd -; git reset --hard",
    "git clone $URL /tmp/x; cd docs; git reset --hard",
]
GIT_READS = [
    "git diff --exit-code && git log -1 --grep commit",
    "git config --get user.name; git config user.email > email",
    "git tag --list 'v*' | tail -1; git branch --show-current; git remote -v; git stash list",
    "git fetch --tags origin",
    "git clone https://example.com/x /tmp/x && cd /tmp/x && git checkout v1 && make",
    "git clone https://example.com/tools.git\ncd tools\ngit checkout v1",
    'git clone --depth 1 $URL "$TMP/x"; git -C "$TMP/x" pull',
    'git config --global --add safe.directory "$PWD"; make',
    "# git push\necho 'now run git push'",
    "apt-get install git make; legit push; ls .git add",
]


@pytest.mark.parametrize("script", GIT_CHANGES + GIT_READS)
def test_a_job_that_changes_the_repository_gets_a_clone_or_a_todo(script: str) -> None:
    def text(**keys: object) -> str:
        steps = [{"uses": "actions/checkout@v4"}, {"run": "make"}, {"run": script, **keys}]
        return import_workflow({"jobs": {"a": {"steps": steps}}}, "ci").text()

    assert ('cd "$clone"' in text()) == (script in GIT_CHANGES and "--global" not in script)
    assert ('"todo"' in text()) == (script in GIT_CHANGES and "--global" in script)
    assert ('"todo"' in text(env={"TOKEN": "x"})) == (script in GIT_CHANGES)


def test_each_attempt_of_a_job_that_changes_the_repository_has_a_fresh_clone(tmp_path: Path) -> None:
    steps = [{"run": "echo fresh > data; exit 0"}, {"run": "git add data\ngit commit -m update || exit 0\ngit push"}]
    draft = import_workflow({"jobs": {"a": {"steps": [{"uses": "actions/checkout@v4"}, *steps]}}}, "ci")
    identity = {f"GIT_{role}_{key}": "test" for role in ("AUTHOR", "COMMITTER") for key in ("NAME", "EMAIL")}

    def run(script: str) -> int:
        environment = {**os.environ, **identity, "GRAFT_SCRATCH": str(tmp_path), "GIT_CONFIG_GLOBAL": os.devnull}
        return subprocess.run(["bash", "-ec", script], cwd=tmp_path / "own", env=environment, check=False).returncode

    (tmp_path / "own").mkdir()
    run("git init --bare ../origin; git clone ../origin .; git commit --allow-empty -m first; git push")
    run("ln -s $(type -P false) ../origin/hooks/pre-receive")
    job = draft.document["nodes"]["a"]["run"]
    assert run(job) != 0
    run("rm ../origin/hooks/pre-receive")
    assert run(job) == 0
    assert run("test ! -e data; git -C ../origin show HEAD:data") == 0


def test_a_change_of_the_users_git_settings_has_its_own_advice() -> None:
    text = import_workflow({"jobs": {"a": {"steps": [{"run": "git config --global user.name Robot"}]}}}, "ci").text()
    assert ("GIT_CONFIG_GLOBAL" in text, "git clone" in text) == (True, False)


def test_a_job_may_change_its_own_clone() -> None:
    steps = [{"run": "git clone $URL site; cd site; git commit -am x; git push"}]
    assert not import_workflow({"jobs": {"a": {"steps": steps}}}, "ci").notes


def test_a_schedule_that_lacks_a_value_is_left_as_a_note() -> None:
    plain = imported("on: { schedule: [{ cron: '0 6 * * *' }] }\njobs: { a: { steps: [{ run: make }] } }")
    assert plain.document["schedules"] == [{"cron": "0 6 * * *", "tz": "UTC"}]
    draft = imported("""
        on: { schedule: [{ cron: '0 6 * * *' }] }
        jobs: { a: { if: "github.repository == 'a/b'", steps: [{ run: make }] } }
    """)
    assert "schedules" not in draft.document
    assert any("0 6 * * *" in text and "github_repository" in text for _, text in draft.notes)


def test_a_workflow_becomes_a_flow_that_compiles() -> None:
    draft = imported(WORKFLOW)
    nodes = draft.document["nodes"]
    assert "default" not in draft.document["params"]["github_ref"]
    assert draft.document["params"]["level"]["values"] == ["quick", "full"]
    assert draft.document["concurrency"]["when_full"] == "cancel_running"
    assert nodes["test"]["matrix"]["exclude"] == [{"python": "3.11", "os": "mac"}]
    first, second = nodes["test"]["nodes"].values()
    assert (first["run"], first["env"]) == ('echo "${MATRIX_PYTHON}"', {"MATRIX_PYTHON": "${ item.python }"})
    assert (second["needs"], second["timeout"]) == (["install"], "10m")
    assert nodes["lint"] == {"nodes": {"make-lint": {"on_failure": "continue", "run": "make lint"}}}
    assert nodes["deploy"]["when"] == "lower(params.github_ref) == 'refs/heads/main' and lint.status == 'succeeded'"
    assert draft.document["secrets"] == {"DEPLOY_TOKEN": {"env": "DEPLOY_TOKEN"}}


def test_untranslatable_action_becomes_an_annotated_fail_node() -> None:
    draft = imported(WORKFLOW)
    (fails,) = (node for node in draft.document["nodes"]["deploy"]["nodes"].values() if "fail" in node)
    assert fails["fail"] == {"type": "todo", "message": "other/notify@v1 is not translated"}
    lines = draft.text().splitlines()
    at = lines.index("# DECIDE: other/notify@v1 must be rewritten as a command")
    assert lines[at + 1] == "[nodes.deploy.nodes.other-notify-v1]"


def test_service_containers_block_their_job_until_rewritten() -> None:
    draft = imported("""
        jobs:
          a:
            services:
              cache: { image: "redis:7", options: '--health-cmd "redis-cli ping" --health-retries 5' }
            steps: [{ run: make test }]
    """)
    assert draft.document["nodes"]["a"]["run"].endswith("exit 1\nmake test")
    (note,) = (text for _, text in draft.notes if "redis:7" in text)
    assert all(part in note for part in ("`services.cache`", "$SERVICE_CACHE_PORT", '"redis-cli ping"'))


def test_dropped_settings_are_noted() -> None:
    draft = imported("""
        concurrency: { group: ci, cancel-in-progress: "${{ github.ref != 'main' }}" }
        jobs:
          a:
            runs-on: "${{ matrix.os }}"
            environment: production
            strategy: { max-parallel: "${{ inputs.n }}", matrix: { os: [ubuntu-latest, macos-latest] } }
            steps:
              - { run: "true", continue-on-error: "${{ matrix.os == 'x' }}" }
          b: { runs-on: ubuntu-24.04, continue-on-error: "${{ inputs.x }}", steps: [{ run: "true" }] }
          c: { runs-on: [self-hosted, gpu], steps: [{ run: "true" }] }
    """)
    assert {text.partition(":")[0].strip("`") for _, text in draft.notes} == {
        "cancel-in-progress",
        "continue-on-error",
        "environment",
        "max-parallel",
        "runs-on",
    }


def test_expressions_in_limits_become_templates() -> None:
    draft = imported("""
        on: { workflow_dispatch: { inputs: { n: { type: number, default: 2 } } } }
        jobs:
          a:
            timeout-minutes: "${{ matrix.minutes }}"
            strategy: { max-parallel: "${{ fromJSON(inputs.n) }}", matrix: { minutes: [5, 10] } }
            steps: [{ run: "true" }]
    """)
    node = draft.document["nodes"]["a"]
    assert node["max_parallel"] == "${ int(params.n) }"
    assert node["timeout"] == "${ float(item.minutes) * 60 }"


def test_event_inputs_are_strings() -> None:
    draft = imported("""
        on: { workflow_dispatch: { inputs: { debug: { type: boolean }, level: { type: string } } } }
        jobs:
          a: { if: "github.event.inputs.debug == 'true' && github.event.inputs.level == 'x'", steps: [{ run: "true" }] }
          b: { if: inputs.debug, steps: [{ run: "true" }] }
    """)
    first, second = draft.document["nodes"].values()
    assert first["when"] == "lower(str(params.debug)) == 'true' and lower(params.level) == 'x'"
    assert second["when"] == "bool(params.debug)"


def test_matrix_include() -> None:
    """Based on the example in GitHub's documentation."""
    draft = imported("""
        jobs:
          a:
            strategy:
              matrix:
                fruit: [apple, pear]
                animal: [cat, dog]
                exclude: [{ fruit: pear, animal: dog }]
                include:
                  - color: green
                  - { color: pink, animal: cat }
                  - { fruit: apple, shape: circle }
                  - { fruit: banana }
                  - { fruit: banana, animal: cat }
            steps: [{ run: 'echo "$C"', env: { C: "${{ matrix.color }}" } }]
    """)
    assert draft.document["nodes"]["a"]["for_each"] == [
        {"fruit": "apple", "animal": "cat", "color": "pink", "shape": "circle"},
        {"fruit": "apple", "animal": "dog", "color": "green", "shape": "circle"},
        {"fruit": "pear", "animal": "cat", "color": "pink", "shape": ""},
        {"fruit": "banana", "animal": "", "color": "", "shape": ""},
        {"fruit": "banana", "animal": "cat", "color": "", "shape": ""},
    ]
    assert not draft.notes


def test_matrix_keys_become_valid_identifiers() -> None:
    draft = imported("""
        jobs:
          a:
            strategy:
              matrix:
                python-version: ["3.11", "3.12"]
                class: [{ node-js: 14 }]
                exclude: [{ python-version: "3.11" }]
            steps: [{ run: "test ${{ matrix.python-version }}", env: { N: "${{ matrix.class.node-js }}" } }]
    """)
    node = draft.document["nodes"]["a"]
    assert node["matrix"] == {
        "python_version": ["3.11", "3.12"],
        "class_item": [{"node-js": 14}],
        "exclude": [{"python_version": "3.11"}],
    }
    assert set(node["env"].values()) == {"${ item.python_version }", "${ item.class_item['node-js'] }"}


def test_choice_options_are_strings() -> None:
    draft = imported("""
        on: { workflow_dispatch: { inputs: { py: { type: choice, options: [3.11, 3.12], default: 3.12 } } } }
        defaults: { run: { working-directory: "${{ github.workspace }}/src" } }
        jobs: { a: { steps: [{ run: make }] } }
    """)
    assert draft.document["params"]["py"] == {"type": "string", "values": ["3.11", "3.12"], "default": "3.12"}
    assert draft.document["defaults"]["run"]["cwd"] == "${ params.github_workspace }/src"


def simulate(draft: Any, path: Path, outcome: str = "succeeded", **mock: Any) -> Mapping[str, str]:
    (path / "ci.toml").write_text(draft.text())
    run = play(path / "ci.toml", mock=mock)
    assert run.status == outcome
    return run.steps


def test_dependents_run_after_continue_on_error(tmp_path: Path) -> None:
    """On GitHub, the step fails but its job succeeds."""
    draft = imported("""
        jobs:
          a:
            steps:
              - { id: first, run: "false", continue-on-error: true }
              - { id: second, run: "true", if: steps.first.outcome == 'failure' }
              - { id: third, run: "true" }
          b: { needs: a, steps: [{ id: only, run: "false", continue-on-error: true }] }
          c: { needs: b, if: needs.b.result == 'success', continue-on-error: true, steps: [{ id: only, run: "false" }] }
          d: { needs: [c], steps: [{ run: "true" }] }
    """)
    fails = {"errors": ["exit.1"]}
    assert simulate(draft, tmp_path, **{"a/first": fails, "b/only": fails, "c/steps/only": fails}) == {
        "a": "succeeded",
        "a/first": "failed",
        "a/second": "succeeded",
        "a/third": "succeeded",
        "b": "succeeded",
        "b/only": "failed",
        "c": "succeeded",
        "c/steps": "failed",
        "c/steps/only": "failed",
        "d": "succeeded",
    }


def test_skips_propagate_between_jobs_but_not_steps(tmp_path: Path) -> None:
    draft = imported("""
        jobs:
          a:
            steps:
              - { id: first, run: "true", if: "github.ref == 'main'" }
              - { id: second, run: "true" }
              - { id: third, run: "true", if: failure() }
              - { id: fourth, run: "true" }
          b: { if: "github.ref == 'main'", steps: [{ run: "true" }] }
          c: { needs: [a, b], steps: [{ run: "true" }] }
    """)
    assert simulate(draft, tmp_path) == {
        "a": "succeeded",
        "a/first": "skipped",
        "a/second": "succeeded",
        "a/third": "skipped",
        "a/fourth": "succeeded",
        "b": "skipped",
        "c": "skipped",
    }


@pytest.mark.parametrize("condition", ["always()", "${{ hashFiles('x') != '' }}", "github.event.*.id", "failure()"])
def test_a_condition_that_cannot_be_translated_is_false(condition: str) -> None:
    draft = imported(f"""\
        jobs:
          a:
            steps: [{{ run: rm -rf build, if: "{condition}" }}]
        """)
    assert draft.document["nodes"]["a"]["when"] is False
    assert draft.notes


def test_independent_jobs_keep_going_and_each_matrix_has_its_own_setting(tmp_path: Path) -> None:
    draft = imported("""
        jobs:
          a: { steps: [{ run: "true" }] }
          b: { strategy: { matrix: { n: [1, 2] } }, steps: [{ run: "true" }] }
          c: { strategy: { matrix: { n: [1, 2] }, fail-fast: false }, steps: [{ run: "true" }] }
          d: { needs: [a, b], steps: [{ run: "true" }] }
    """)
    assert draft.document["fail_fast"] is False
    assert [job.get("fail_fast") for job in draft.document["nodes"].values()] == [None, True, False, None]
    assert not draft.notes
    statuses = simulate(draft, tmp_path, "failed", a={"errors": ["exit.1"]})
    assert [statuses[name] for name in "abcd"] == ["failed", "succeeded", "succeeded", "skipped"]


def test_string_condition_tests_for_non_empty() -> None:
    draft = imported("""\
        jobs:
          a:
            steps: [{ run: "true", if: github.head_ref }]
        """)
    assert draft.document["nodes"]["a"]["when"] == "params.github_head_ref != ''"


def test_dynamic_matrix_is_flagged() -> None:
    for matrix in ("include: '${{ fromJSON(inputs.all) }}'", "os: '${{ fromJSON(inputs.all) }}'"):
        draft = imported(f"""\
            jobs:
              a:
                strategy: {{ matrix: {{ {matrix} }} }}
                steps: [{{ run: "true" }}]
            """)
        assert "rewrite the dynamic matrix" in draft.notes[0][1]


def test_shell_variables_are_not_treated_as_expressions() -> None:
    draft = imported("""\
        jobs:
          a:
            steps: [{ run: "true", env: { WHERE: "${HOME}/${{ github.ref }}" } }]
        """)
    assert draft.document["nodes"]["a"]["env"] == {"WHERE": "$${HOME}/${ params.github_ref }"}


def test_generated_variables_do_not_shadow_existing_ones() -> None:
    draft = imported("""\
        on: { workflow_dispatch: { inputs: { path: {}, a: {}, b: {} } } }
        env: { INPUTS_A: mine }
        jobs:
          a:
            steps: [{ run: "INPUTS_B=1; echo ${{ inputs.path }} ${{ inputs.a }} ${{ inputs.b }}" }]
        """)
    assert draft.document["nodes"]["a"]["run"] == "INPUTS_B=1; echo ${INPUTS_PATH} ${INPUTS_A_2} ${INPUTS_B_2}"


@pytest.mark.parametrize(
    "command",
    [
        "rm -rf $GITHUB_WORKSPACE/build",
        "rm -rf ${RUNNER_TEMP}/build",
        "echo x=1 >> $GITHUB_OUTPUT",
        "deploy '${{ github.ref }}'",
        """echo "$(deploy '${{ github.ref }}')" """,
        "cat <<'EOF'\n${{ github.ref }}\nEOF",
        "deploy ${{ hashFiles('x') }}",
    ],
)
def test_command_with_a_missing_value_does_not_run(command: str) -> None:
    draft = import_workflow({"jobs": {"a": {"steps": [{"run": command}]}}}, "ci")
    assert draft.document["nodes"]["a"]["run"].partition("\n")[0].endswith("exit 1")
    assert draft.notes


@pytest.mark.parametrize(
    "command",
    [
        'gh --token "$GITHUB_TOKEN" ${GITHUB_SHA:-HEAD}',
        "GITHUB_REF=main; echo $GITHUB_REF $GITHUB_ACTIONS",
        """echo "it's ${{ secrets.TOKEN }}" 'a' ${{ secrets.TOKEN }}""",
    ],
)
def test_fully_translated_command_is_not_flagged(command: str) -> None:
    workflow = {"env": {"GITHUB_TOKEN": "none"}, "jobs": {"a": {"steps": [{"run": command}]}}}
    assert not import_workflow(workflow, "ci").notes


def test_default_python_shell_gets_no_shell_substitution() -> None:
    draft = imported("""
        defaults: { run: { shell: python } }
        jobs: { a: { steps: [{ run: 'print("${{ secrets.TOKEN }}")' }] } }
    """)
    assert draft.document["nodes"]["a"]["run"].startswith("raise SystemExit")


_EXTRAS = {"if": st.just("github.ref == 'main'"), "continue-on-error": st.booleans(), "timeout-minutes": st.just(5)}
_STEPS = st.one_of(
    [
        st.fixed_dictionaries({key: st.just(value)}, optional=_EXTRAS)
        for key, value in (("run", "make"), ("uses", "other/action@v1"), ("uses", "actions/checkout@v4"))
    ]
)
_JOBS = st.one_of(
    [
        st.fixed_dictionaries(
            {key: value},
            optional={**_EXTRAS, "concurrency": st.just("one"), "strategy": st.just({"matrix": {"os": ["a", "b"]}})},
        )
        for key, value in (("steps", st.lists(_STEPS, min_size=1, max_size=3)), ("uses", st.just("./other.yml")))
    ]
)


@sampled(200, st.lists(_JOBS, min_size=1, max_size=3))
def test_generated_workflows_compile(jobs: list[dict[str, Any]]) -> None:
    chained = {f"j{n}": job | {"needs": [f"j{index}" for index in range(n)]} for n, job in enumerate(jobs)}
    compile_text(import_workflow({"jobs": chained}, "ci").text())


@pytest.mark.parametrize(
    ("theirs", "ours"),
    [
        ("b && !a || c", "b and (not a != '') or c"),
        ("a && b", "(b if a != '' else a)"),
        ("a == 'it''s'", 'lower(a) == "it\'s"'),
        ("contains(a, 'x')", "('x' in lower(a))"),
        ("startsWith(a, 'v') && (b > 2.5)", "starts_with(lower(a), 'v') and (b > 2.5)"),
        ("fromJSON(a)", "from_json(a)"),
    ],
)
def test_expressions(theirs: str, ours: str) -> None:
    assert translate_expression(theirs, lambda name: Operand(name, "number" if name == "b" else "string")) == ours


@pytest.mark.parametrize("wrong", ["", "a ==", "(a", "format('{0}', a)", "a b", "a ? b", "f(a"])
def test_invalid_expression_is_untranslatable(wrong: str) -> None:
    with pytest.raises(Untranslatable):
        translate_expression(wrong, str)


def test_crontab_import() -> None:
    flows, left = import_crontab(
        dedent("""\
            PATH = "/usr/bin:/bin"
            # nightly backup
            0 3 * * * /usr/local/bin/backup.sh --all
            CRON_TZ=Asia/Tokyo
            @daily cd /srv && ./backup.py date +\\%F
            */5 * * * * mail joe%Hello joe%bye
            @reboot start-it
            * * * * *
            """),
        zone="Europe/Amsterdam",
    )
    assert left == [
        "line 7: `@reboot` is not supported; use a systemd service",
        "line 8: missing command",
    ]
    for draft in flows.values():
        compile_text(draft.text())
    backup, other, mail = (flows[name].document for name in ("backup", "backup-2", "mail"))
    assert (backup["doc"], backup["schedules"]) == ("nightly backup", [{"cron": "0 3 * * *", "tz": "Europe/Amsterdam"}])
    assert backup["nodes"]["job"]["env"] == {"PATH": "/usr/bin:/bin"}
    assert other["schedules"] == [{"cron": "0 0 * * *", "tz": "Asia/Tokyo"}]
    assert other["nodes"]["job"]["run"] == 'cd "$HOME" || exit; ' + "cd /srv && ./backup.py date +%F"
    assert mail["nodes"]["job"]["stdin"] == "Hello joe\nbye\n"


def test_crontab_comments_and_invalid_lines_are_skipped() -> None:
    flows, left = import_crontab(
        "# m h  dom mon dow   command\n0 1 * * * one\n#0 3 * * * old\n0 2 * * * two\n61 * * * * three\n", zone="UTC"
    )
    assert left == ["line 5: invalid schedule `61 * * * *`: bad minute"]
    assert ["doc" in draft.document for draft in flows.values()] == [False, False]


def test_system_crontab_has_a_user_field() -> None:
    flows, _ = import_crontab("17 * * * * root run-parts /etc/cron.hourly\n", zone="UTC", has_user=True)
    assert flows["run-parts"].document["nodes"]["job"]["run"].endswith("; run-parts /etc/cron.hourly")
    assert "as root" in flows["run-parts"].text()


def test_unknown_default_shell_is_flagged() -> None:
    draft = imported("{ defaults: { run: { shell: pwsh } }, jobs: { a: { steps: [{ run: dir }] } } }")
    assert "# DECIDE: unsupported shell: pwsh" in draft.text()


def test_null_keys_and_jobs_without_commands_are_accepted() -> None:
    draft = imported("""
        on: { workflow_dispatch: { inputs: { level: { description: , default: } } } }
        jobs:
          fetch: { name: , needs: , steps: [{ uses: actions/checkout@v4, with: }] }
          test: { steps: [{ name: , run: make, working-directory: , env: { EMPTY: } }] }
    """)
    assert draft.document["params"] == {"level": {"type": "string", "default": ""}}
    assert draft.document["nodes"]["test"] == {"run": "make", "env": {"EMPTY": ""}}


def test_unicode_line_separators_are_preserved() -> None:
    draft = imported('jobs: { a: { steps: [{ run: "printf \\u2028" }] } }')
    assert draft.document["nodes"]["a"]["run"] == "printf \u2028"
    flows, left = import_crontab("0 1 * * * printf a\u2028b\fc\n", zone="UTC")
    assert flows["printf"].document["nodes"]["job"]["run"].endswith("; printf a\u2028b\fc")
    assert not left


@pytest.mark.parametrize(
    "text",
    ["a: 1", "jobs: 1", "jobs: { a: 1 }", "jobs: { a: { steps: 1.5 } }", "jobs: {}\non: { schedule: [{ at: 6 }] }"],
)
def test_non_workflow_document_is_rejected(text: str) -> None:
    with pytest.raises(UsageError, match=r"Expected|missing required field"):
        import_workflow(parse(text, "yaml").tree, "ci")


def test_a_comment_holds_no_control_characters() -> None:
    flows, _ = import_crontab("MAILTO=a\0b\n0 1 * * * true", zone="UTC")
    compile_text(flows["true"].text())


@pytest.mark.parametrize(
    ("top", "step"),
    [
        ("", "{ run: 'touch ran${{ vars.NAME }}' }"),
        ("", "{ run: 'touch ran$NAME', env: { NAME: '${{ vars.NAME }}' } }"),
        ("", "{ run: 'open(\"ran\", \"w\")', shell: python, env: { NAME: '${{ vars.NAME }}' } }"),
        ("env: { NAME: '${{ vars.NAME }}' }", "{ run: 'touch ran$NAME' }"),
    ],
)
def test_command_with_an_untranslated_value_fails_up_front(top: str, step: str) -> None:
    """`rm -rf build/$NAME` is dangerous when the value is empty."""
    node = imported(f"{top}\njobs: {{ a: {{ steps: [{step}] }} }}").document["nodes"]["a"]
    first = node["run"].partition("\n")[0]
    assert "DECIDE" in first
    assert first.startswith("raise SystemExit(") if "python" in step else first.endswith("; exit 1")


@pytest.mark.parametrize(("word", "is_open"), [("'EOF'", True), ('-"EOF"', True), ("\\EOF", True), ("EOF", False)])
def test_value_in_a_quoted_heredoc_is_flagged(word: str, is_open: bool) -> None:
    def points(text: str) -> list[Any]:
        return import_workflow({"jobs": {"a": {"steps": [{"run": text}]}}}, "ci").notes

    assert bool(points(f"cat <<{word}\n${{{{ secrets.KEY }}}}\nEOF\n")) is is_open
    assert not points(f"cat <<{word}\nplain\nEOF\necho ${{{{ secrets.KEY }}}}\n")
