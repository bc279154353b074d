"""A cached step runs again when something that it depends on changes, and only then."""

import json
from pathlib import Path

import pytest

from graft.worker.cache.imported_modules import TargetModules, imports_in_map
from tests.support.background import background_server

COMMANDS = {
    "cwd": """run = 'sh t.sh'\ncwd = 'sub'""",
    "semicolon": "run = 'sh s.sh; true'",
    "substitution": """run = 'echo "$(sh s.sh)"'""",
    "backticks": "run = 'echo `cat v.txt`'",
    "param": """exec = ['sh', '${ params.script }']""",
    "awk": "run = 'awk -f p.awk'",
    "cd": "run = 'cd sub && sh t.sh'",
    "subshell": "run = '(cd sub; true); cat v.txt'",
    "redirection": "run = 'cat<v.txt'",
    "option": "run = 'sed --file=p.sed fixed.txt'",
    "attached": "run = 'sed -fp.sed fixed.txt'",
    "variable": """run = 'cat "${D}/a.csv"'\nenv = { D = 'data' }""",
    "command_line": """run = '$C'\nenv = { C = 'sh s.sh' }""",
    "only_env": """run = 'cat "$(printenv F)"'\nenv = { F = 'v.txt' }""",
    "fallback": """run = 'cat "${UNSET_NAME:-v.txt}"'""",
    "assignment": "run = 'f=v; cat $f.txt'",
    "loop": "run = 'for d in sub; do cd $d; sh t.sh; done'",
    "glob": "run = 'cat data/*.csv'",
    "computed": "run = 'cat data/$(echo a).csv'",
    "directory": "run = 'grep -rh ^ data'",
    "regex": "run = 'grep -o . v.txt'",
    "regex_in_directory": "run = 'cd data; grep -rh . .'",
    "spaces": """run = 'cat "my file.txt"'""",
    "piped": "run = 'xargs cat'\nstdin = 'v.txt'",
    "nested": """exec = ['sh', '-c', 'cd sub; . ./t.sh']""",
    "sourced": "run = 'sh sub/outer.sh'",
    "here": "run = '''sh <<'END'\n# it's\ncat v.txt\nEND\n'''",
    "module": "run = 'python3 -SB -m pack'",
    "script": "run = 'python3 -SB sub/main.py'",
    "inline": """run = 'python3 -SBc "import pack.value as v; print(v.V)"'""",
    "literal": """run = '''python3 -Sc "print(open('v.txt').read().strip())" '''""",
}


def run(graft, flow, *args):
    """Return the outputs, and the number of steps that were cache hits."""
    result = graft("run", flow, *args)
    assert result.code == 0, result.err
    server = args[args.index("--server") :] if "--server" in args else ()
    return json.loads(result.out), graft("events", "last", *server).out.count("taken from")


def write_flow(nodes, cache="'1d'"):
    tables = "".join(f"[nodes.{name}]\n{body}\ncache = {cache}\n" for name, body in nodes.items())
    outputs = "".join(f"{name} = '${{ {name}.out }}'\n" for name in nodes)
    Path("flow.toml").write_text(f"graft = 1\nname = 'f'\nparams.script.default = 's.sh'\n{tables}[outputs]\n{outputs}")


def write_version(write, version):
    write("fixed.txt", "x\n")
    write("sub/outer.sh", '. "$(dirname "$0")/t.sh"')
    write("sub/main.py", "import sibling; print(sibling.V)")
    write("pack/__main__.py", "from .value import V; print(V)")
    write("p.awk", f"BEGIN{{print {version}}}")
    write("p.sed", f"s/x/{version}/")
    for name in ("s.sh", "sub/t.sh"):
        write(name, f"echo {version}")
    for name in ("v.txt", "data/a.csv", "my file.txt"):
        write(name, f"{version}\n")
    for name in ("pack/value.py", "sub/sibling.py"):
        write(name, f"V = {version}")


def test_key_covers_files_named_anywhere_in_command(graft, write):
    write_flow(COMMANDS)
    for number, (version, hits) in enumerate([("1", 0), ("2", 0), ("2", len(COMMANDS))]):
        write_version(write, version)
        write("unrelated.md", str(number))
        assert run(graft, "flow.toml") == (dict.fromkeys(COMMANDS, version), hits)


def test_keys_do_not_depend_on_the_directory_of_a_bundled_run(graft, write, tmp_path_factory):
    nodes = {name: COMMANDS[name] for name in ("cwd", "glob", "module", "sourced")}
    nodes["task"] = "python = 'bundled_steps:read'\nwith = { file = 'v.txt' }"
    write("bundled_steps.py", "from pathlib import Path\ndef read(file: Path): return file.read_text().strip()")
    write_flow(nodes)
    with background_server(tmp_path_factory.mktemp("server")) as address:
        for number, (version, hits) in enumerate([("1", 0), ("1", len(nodes)), ("2", 0)]):
            write_version(write, version)
            write("unrelated.md", str(number))
            assert run(graft, "flow.toml", "--server", address) == (dict.fromkeys(nodes, version), hits)


def test_a_command_that_names_its_outputs_is_reused_while_they_are_intact(graft, write):
    nodes = {
        "redirected": "run = 'cat v.txt > a.out; cat a.out'",
        "copied": "run = 'mkdir -p build; cp v.txt build/b.out'",
        "option": "run = 'sort -o c.out v.txt'",
        "stamped": "run = 'date +%N | cat - v.txt | tee d.out'",
        "logged": "run = 'echo ran >> ran; cat v.txt 2> errors'",
        "declared": "run = 'uniq v.txt e.out'\noutput = 'file'\noutput_path = 'e.out'",
    }
    write_flow(nodes)
    for version, hits in [("1", 0), ("1", 6), ("2", 0), ("2", 6), ("1", 1)]:
        write("v.txt", f"{version}\n")
        assert run(graft, "flow.toml")[1] == hits
        assert {Path(name).read_text() for name in ("a.out", "build/b.out", "c.out", "e.out")} == {f"{version}\n"}


@pytest.mark.parametrize(
    "command",
    [
        "n=$(cat n || echo 0); echo $((n + 1)) > n; cat n",
        "touch n; echo >> n; grep -c ^ n",
        "echo > line; touch n; sort -o n n line; grep -c ^ n",
    ],
)
def test_a_command_that_updates_its_input_is_not_reused(graft, write, command):
    write_flow({"count": f"run = '{command}'"})
    assert [run(graft, "flow.toml")[0]["count"] for _ in range(3)] == ["1", "2", "3"]
    assert "not cached: n changed while the step ran" in graft("logs", "last").out


@pytest.mark.parametrize(("pattern", "hits"), [("data", 1), ("deep/**/*.csv", 1), ("date/a.csv", 0)])
def test_patterns_cover_directories_and_links_and_report_no_match(graft, write, pattern, hits):
    write_flow({"a": "run = 'cat data/a.csv'"}, f"{{ key = ['file:{pattern}'], ttl = '1d' }}")
    Path("deep").mkdir()
    Path("deep/link").symlink_to("../data")
    Path("deep/cycle").symlink_to(".")
    for version, expected in [("1", 0), ("2", 0), ("2", hits)]:
        write("data/a.csv", version)
        assert run(graft, "flow.toml") == ({"a": version}, expected)
    assert (f"no file matches `file:{pattern}`" in graft("run", "flow.toml").err) == (not hits)


@pytest.mark.parametrize(("part", "results"), [("inputs", "11"), ("code", "12")])
def test_only_the_code_part_covers_the_project_of_an_unobserved_step(graft, write, part, results):
    write_flow({"a": "exec = ['cat', '${ params.script }']"}, f"{{ key = ['{part}'], ttl = '1d', observe = false }}")
    for version, result in zip("12", results, strict=True):
        write("v.txt", version)
        assert run(graft, "flow.toml", "--script", "v.txt")[0] == {"a": result}


TASKS = """
    from dataclasses import dataclass
    from pathlib import Path
    from graft import flow, task

    cached = task(cache="1d")

    @dataclass
    class Job:
        files: list[Path]

    @cached
    def extract(rows: int) -> Path:
        Path("rows").write_text("x" * rows)
        return Path("rows")

    @cached
    def size(data: Path, out: Path = Path("model")) -> int:
        return out.write_text(data.read_text())

    @cached
    def nested(job: Job) -> int:
        return int(job.files[0].read_text())

    @cached
    def default(directory: Path = Path("data")) -> int:
        return int((directory / "a.csv").read_text())

    @flow
    def paths(rows: int):
        return {"o": [size(extract(rows)), nested({"files": ["number"]}), default()]}
"""


def test_key_covers_contents_of_path_arguments(graft, write):
    write("path_flow.py", TASKS)
    for version, hits in [(3, 0), (5, 0), (5, 4), (3, 2)]:
        write("number", str(version))
        write("data/a.csv", str(version))
        assert run(graft, "path_flow.py", "--rows", str(version)) == ({"o": [version] * 3}, hits)


@pytest.mark.parametrize(
    "body",
    [
        "from cache_lib import outer; return outer.V",
        "import importlib; name = 'inner'; return importlib.import_module(f'cache_lib.{name}').V",
    ],
)
def test_key_covers_lazy_and_transitive_imports(graft, write, body):
    write_flow({"a": "python = 'lazy_steps:get'"})
    write("lazy_steps.py", f"def get():\n    {body}")
    write("cache_lib/__init__.py", "")
    write("cache_lib/outer.py", "from .inner import V")
    for number, (version, hits) in enumerate([(1, 0), (2, 0), (2, 1)]):
        write("cache_lib/inner.py", f"V = {version}")
        write("unrelated.py", f"X = {number}")
        assert run(graft, "flow.toml") == ({"a": version}, hits)


ORDERED = """
    from graft import flow, task

    @task(cache="1d")
    def header(row: dict) -> str:
        return ",".join(row)

    @task(cache="1d", max_parallel=1)
    def position(word: str, ctx) -> int:
        return ctx.index

    @task(cache="1d", max_parallel=1)
    def upper(word: str, ctx) -> str:
        ctx.log(word)
        return word.upper()

    @flow
    def ordered(row: dict):
        return {"o": [header(row), position.map(["a"] * 3), upper.map(["a"] * 2)]}
"""


def test_key_covers_dict_order_and_index_if_read(graft, write):
    write("order_flow.py", ORDERED)
    assert run(graft, "order_flow.py", "--row", '{"a":1,"b":2}') == ({"o": ["a,b", [0, 1, 2], ["A", "A"]]}, 1)
    assert run(graft, "order_flow.py", "--row", '{"b":2,"a":1}') == ({"o": ["b,a", [0, 1, 2], ["A", "A"]]}, 5)


def test_key_covers_inherited_variables_that_command_expands(graft, write, monkeypatch):
    write_flow({"a": "run = 'test $API_TOKEN; echo $DATABASE'"})
    for number, (database, hits) in enumerate([("prod", 0), ("staging", 0), ("prod", 1)]):
        monkeypatch.setenv("DATABASE", database)
        monkeypatch.setenv("API_TOKEN", str(number))
        assert run(graft, "flow.toml") == ({"a": database}, hits)


def test_key_covers_step_path_read_by_command(graft, write):
    write_flow({"a": "run = 'echo $GRAFT_STEP'\nfor_each = [1, 1]\nmax_parallel = 1"})
    assert run(graft, "flow.toml")[0] == {"a": ["a[0]", "a[1]"]}


def test_key_covers_step_path_read_by_script(graft, write):
    write("p.awk", 'BEGIN { print ENVIRON["GRAFT_STEP"] }')
    write_flow({"a": "run = 'awk -f p.awk'\nfor_each = [1, 1]\nmax_parallel = 1"})
    assert run(graft, "flow.toml")[0] == {"a": ["a[0]", "a[1]"]}


def test_explicit_key_covers_dict_order(graft, write):
    items = "for_each = '''${ [{'a': 1, 'b': 2}, {'b': 2, 'a': 1}] }'''\nmax_parallel = 1"
    write_flow({"a": f"exec = ['echo', '${{ keys(item)[0] }}']\n{items}"}, "{ key = ['${ item }'], ttl = '1d' }")
    assert run(graft, "flow.toml")[0] == {"a": ["a", "b"]}


def test_key_covers_unannotated_directories_and_globs(graft, write):
    source = """
        from pathlib import Path
        def untyped(where): return Path(where, "a.csv").read_text()
        def matching(where: str): return next(Path().glob(where)).read_text()
    """
    write("where_steps.py", source)
    cases = {"untyped": "data", "matching": "data/*.csv"}
    write_flow({name: f"python = 'where_steps:{name}'\nwith.where = '{where}'" for name, where in cases.items()})
    for version, hits in [("1", 0), ("2", 0), ("2", 2)]:
        write("data/a.csv", version)
        assert run(graft, "flow.toml") == (dict.fromkeys(cases, version), hits)


def test_an_import_that_is_added_during_a_run_is_found(write, tmp_path):
    files = [write("growing.py", ""), write("added.py", "")]
    modules = TargetModules("growing:get", tmp_path)
    assert modules.current() == files[:1]
    write("growing.py", "import added")
    assert modules.current() == files


def test_the_items_of_a_map_share_a_search_until_a_module_changes(write, tmp_path):
    files = [write("script.py", "import added"), tmp_path / "added.py", write("other.py", "")]
    assert imports_in_map("map", files[:1], [tmp_path]) == files[:1]
    write("added.py", "")
    assert imports_in_map("map", files[:1], [tmp_path]) == files[:1]
    assert imports_in_map("next map", files[:1], [tmp_path]) == files[:2]
    write("added.py", "import other")
    assert imports_in_map("next map", files[:1], [tmp_path]) == files


BUILD = "run = 'uniq v.txt built'\noutput = '{output}'\noutput_path = 'built'"


@pytest.mark.parametrize("output", ["file", "files"])
@pytest.mark.parametrize("readers", [{}, {"read": "needs = ['build']\nrun = 'cat built'"}], ids=["final", "needed"])
def test_a_stale_or_missing_target_is_rebuilt(graft, write, output, readers):
    write_flow({"build": BUILD.format(output=output), **readers})
    for version in "121":
        write("v.txt", f"{version}\n")
        run(graft, "flow.toml")
        assert Path("built").read_text() == f"{version}\n"
    assert run(graft, "flow.toml")[1] == 1 + len(readers)
    Path("built").unlink()
    run(graft, "flow.toml")
    assert Path("built").read_text() == "1\n"


def test_a_file_that_is_passed_as_a_result_is_not_rebuilt(graft, write):
    write_flow({"build": BUILD.format(output="file"), "read": "run = 'cat'\nstdin = '${ build.out }'"})
    write("v.txt", "1\n")
    run(graft, "flow.toml")
    Path("built").unlink()
    assert run(graft, "flow.toml")[1] == 2
    run(graft, "flow.toml", "--up-to", "build")
    assert Path("built").read_text() == "1\n"
