"""The shop's settings. PGHOST, PGPORT, PGUSER and PGPASSWORD say where PostgreSQL is."""

import os

STAGE = os.environ.get("STAGE", "plain")
"""plain, jobs, followed or moved. In a real project, these would be four commits."""

ROOT_URLCONF = f"shop.views.{STAGE}"
INSTALLED_APPS = ["shop"]
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
SECRET_KEY = "only for this example"
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ.get("PGDATABASE", "shop")}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
ROPEWALK_URL = os.environ.get("ROPEWALK_URL", "http://127.0.0.1:8080")
