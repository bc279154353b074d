"""Loading a Django project in workers, `graft check` and `graft sim`, and reporting its errors."""

import json

import pytest

pytestmark = pytest.mark.slow

SETTINGS = """
    import json, os

    SECRET_KEY = "test"
    INSTALLED_APPS = ["blog"]
    ROOT_URLCONF = "urls"
    globals().update(json.loads(os.environ["OVERRIDES"]))
"""
JOBS = """
    import graft.django

    app = graft.django.App("site", discover=["tasks"])
"""
TASKS = """
    from django.dispatch import Signal
    from jobs import app

    published = Signal()

    @app.task
    def publish() -> list[str]:
        return [response for _, response in published.send(None)]
"""
# Only the URLconf imports this receiver and this task.
URLS = """
    from django.dispatch import receiver
    from blog.tasks import published
    from jobs import app

    @receiver(published)
    def index(**_):
        return "indexed"

    @app.task
    def reindex() -> None:
        assert published.has_listeners()

    RELEASE = app.release
    urlpatterns = []
"""
SET_UP = "import django; django.setup(); from blog.tasks import app, publish\n"
ENQUEUE = SET_UP + "print(publish.enqueue().result())"
WARNING = "could not import the URLconf urls"


@pytest.fixture
def site(project):
    project.write("conf.py", SETTINGS)
    project.write("jobs.py", JOBS)
    project.write("urls.py", URLS)
    project.write("blog/__init__.py", "")
    project.write("blog/tasks.py", TASKS)
    return project


def variables(**settings):
    return {"DJANGO_SETTINGS_MODULE": "conf", "OVERRIDES": json.dumps(settings)}


@pytest.mark.parametrize("options", [(), ("--processes", "1")])
def test_a_worker_has_the_receivers_and_the_release_of_the_web_process(site, options):
    worker = site.worker("jobs:app", *options, **variables())
    output = site.python(ENQUEUE + "\nimport urls; print(app.release)", **variables()).stdout.split()
    assert output[0] == "['indexed']"
    assert f"release {output[1]}" in worker.err
    (warning,) = (line for line in worker.err.splitlines() if "signal receivers" in line)
    assert "`urls.index`" in warning
    assert "GRAFT_IMPORT_URLCONF = False" in warning


@pytest.mark.release
@pytest.mark.parametrize(("is_imported", "responses"), [(False, "[]"), (True, "['indexed']")])
def test_the_setting_chooses_the_receivers_of_a_worker_without_a_warning(site, is_imported, responses):
    site.write("urls.py", URLS.replace("@app.task", ""))
    environment = variables(GRAFT_IMPORT_URLCONF=is_imported)
    worker = site.worker("jobs:app", **environment)
    assert site.python(ENQUEUE, **environment).stdout.strip() == responses
    assert "signal receivers" not in worker.err


def test_an_entered_app_names_only_the_receivers_that_the_urlconf_adds_to_its_tasks(site):
    site.write("blog/tasks.py", TASKS + "    published.connect(print)\n")
    of_django = "    import django.test.signals, django.core.files.storage, django.core.cache\n"
    site.write("urls.py", URLS + of_django + "    django.test.signals.setting_changed.connect(print)\n")
    err = site.python(SET_UP + "with app: pass\nwith app: pass", **variables()).stderr
    assert err.count("signal receivers") == err.count("this worker: `urls.index`. ") == 1, err


def test_entering_imports_the_urlconf_before_it_is_too_late_to_declare_tasks(site):
    site.write("urls.py", URLS + "    app.__enter__()\n")
    program = "with app.testing():\n  import urls; print(publish.enqueue().result(), urls.RELEASE == app.release)"
    done = site.python(SET_UP + program, **variables())
    assert (done.stdout, done.stderr) == ("['indexed'] True\n", "")


@pytest.mark.release
@pytest.mark.parametrize("command", ["check", "sim"])
def test_commands_find_what_the_urlconf_declares_and_start_no_worker(site, command):
    site.write("urls.py", URLS + "    app.__enter__()\n")
    options = ("--real", "--seeds", "1") if command == "sim" else ()
    code, out, err = site.graft(command, "jobs:app", *options, **variables())
    assert code == 0, out + err
    assert "reindex" in out + err
    assert WARNING not in err
    assert not (site.data / "holder.log").exists()


@pytest.mark.parametrize("settings", [{"GRAFT_IMPORT_URLCONF": False}, {"ROOT_URLCONF": None}])
@pytest.mark.release
def test_a_project_can_opt_out_or_have_no_urlconf(site, settings):
    code, out, err = site.graft("check", "jobs:app", **variables(**settings))
    assert (code, err) == (0, "")
    assert "reindex" not in out


def test_the_opt_out_must_be_a_bool(site):
    code, _, err = site.graft("check", "jobs:app", **variables(GRAFT_IMPORT_URLCONF="no"))
    assert code == 2
    assert "GRAFT_IMPORT_URLCONF must be True or False" in err


@pytest.mark.parametrize("command", ["worker", "check", "sim"])
@pytest.mark.release
def test_a_broken_urlconf_is_one_warning(site, command):
    site.write("urls.py", "import missing_package")
    if command == "worker":
        err = site.worker("jobs:app", **variables()).err
    else:
        options = ("--real", "--seeds", "1") if command == "sim" else ()
        code, out, err = site.graft(command, "jobs:app", *options, **variables())
        assert code == 0, out + err
    assert err.count(WARNING) == 1
    assert "missing_package" in err
    assert "urls.py:1" in err


def test_check_shows_the_error_of_the_set_up(site):
    site.write("blog/models.py", "from blog.tasks import app\n@app.task\ndef publish(): ...")
    code, _, err = site.graft("check", "jobs:app", **variables())
    assert code == 2
    assert "already has a task `publish`" in err
    assert "GR604" not in err
