# An image of a service: build it in the root of a clone, with the service's module in SERVICE.
#     docker build --file deploy/Dockerfile --build-arg SERVICE=examples/first_service.py --tag seats .
# Run it with a volume, and with an access folder of `ropewalk access init` that user 1000 can read, or --no-access:
#     docker run -v seats:/var/lib/ropewalk -v ./acc/node:/acc:ro -p 8080:8080 seats first_service:seats --access /acc
# SERVICE may be a folder. REQUIREMENTS then names a file in it that lists the service's own packages.

# This stage has a C compiler, which the final image doesn't need.
FROM python:3.15 AS build
WORKDIR /srv/ropewalk
COPY constraints.txt pyproject.toml README.md LICENSE SECURITY.md ./
COPY ropewalk ropewalk
COPY tools tools
COPY examples/story examples/story
ARG EXTRAS=fast,nats,s3
ENV ROPEWALK_COMPILED=1
# The versions that the tests run with, without their checksums: the package itself has none.
RUN sed -e '/^ /d' -e 's/ \\$//' constraints.txt > versions.txt \
    && pip install --no-cache-dir --ignore-installed --root /installed --constraint versions.txt ".[${EXTRAS}]"

FROM python:3.15-slim
COPY --from=build /installed/usr/local /usr/local
ARG SERVICE
WORKDIR /srv/service
COPY ${SERVICE} ./
ARG REQUIREMENTS
RUN if [ -n "${REQUIREMENTS}" ]; then pip install --no-cache-dir --requirement "${REQUIREMENTS}"; fi \
    && useradd --create-home --uid 1000 ropewalk && install --directory --owner ropewalk /var/lib/ropewalk
USER 1000
# Without --engine, the data goes into the working directory.
ENV PYTHONPATH=/srv/service
WORKDIR /var/lib/ropewalk
VOLUME /var/lib/ropewalk
ENTRYPOINT ["ropewalk", "serve", "--host", "0.0.0.0"]
