FROM python:@{python} AS build
WORKDIR /source
# The lock file also pins development tools, so pip selects from its wheels instead of installing them all.
COPY requirements.lock ./
RUN python -m venv /opt/bkctl \
    && /opt/bkctl/bin/pip wheel --use-pep517 --no-cache-dir --no-deps --require-hashes -r requirements.lock -w /wheels
COPY pyproject.toml hatch_build.py README.md LICENSE ./
COPY bkctl bkctl
COPY completions completions
COPY man man
RUN /opt/bkctl/bin/pip install --no-cache-dir --no-index --find-links /wheels .
