# The image `@{image}`. Build it in a checkout of bkctl's repository: docker build -t @{image} .
@{build}
FROM python:@{python}-slim
COPY --from=build /opt/bkctl /opt/bkctl
RUN ln -s /opt/bkctl/bin/bkctl /usr/local/bin/bkctl \
    && useradd --system --uid 10000 --user-group --home-dir /data bookkeeper \
    && install -d -o bookkeeper -g bookkeeper /data /data/journal /data/ledgers /etc/bookkeeper-admin
USER 10000:10000
WORKDIR /data
EXPOSE 3181 4181 8080
ENTRYPOINT ["bkctl"]
