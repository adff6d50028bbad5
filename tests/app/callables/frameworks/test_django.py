"""Jobs that use Django's ORM, and Django's setup by the command line."""

from tests.app.callables.frameworks.conftest import EXAMPLE


def test_jobs_return_their_connections_and_share_a_test_cases_transaction(project):
    assert "Ran 5 tests" in project.python("manage.py", "test", "shop", "tests.app.callables.frameworks.django_cases")


def test_models_without_settings_are_refused_with_advice(project, tmp_path):
    words = "-m", "ropewalk", "serve", "shop.tasks:app", "--engine", "memory:", "--port", "0"
    said = project.python(*words, exit_code=2, folder=tmp_path, PYTHONPATH=str(EXAMPLE))
    assert "Set DJANGO_SETTINGS_MODULE" in said


def test_an_app_without_django_never_imports_it_even_in_a_project(project):
    script = """
import sys
from ropewalk.cli.launch.serve import found_app
app = found_app("examples.first_app:app")
with app.test():
    app.code.jobs["send_ticket"].call_sync("ada", "A1")
print(sorted({"django", "asgiref", "gevent"} & sys.modules.keys()))
"""
    assert project.python("-c", script).splitlines()[-1] == "[]"


def test_an_app_that_needs_no_settings_loads_next_to_a_project_that_lacks_its_secrets(project, tmp_path):
    (tmp_path / "manage.py").write_text('os.environ.setdefault("DJANGO_SETTINGS_MODULE", "secret_settings")')
    (tmp_path / "secret_settings.py").write_text("raise KeyError('SECRET_KEY')")
    (tmp_path / "letters.py").write_text("import django.template, ropewalk\napp = ropewalk.App('letters')")
    script = "from ropewalk.cli.launch.serve import found_app; found_app('letters:app')"
    assert "Django is not set up" in project.python("-c", script, folder=tmp_path)
