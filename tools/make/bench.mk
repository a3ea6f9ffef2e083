# The measurements behind docs/reference/measurements.md.

##@ Benchmarks

bench: maven native ## compare with Apache BookKeeper; resumable, about 65 minutes on an idle machine: BEFORE=CHECKOUT RUNS=3 BENCH="--parts pulsar"
	$(BIN)/python -m benchmarks.peers run $(or $(DIR),.cache/bench) --runs $(or $(RUNS),3) $(if $(BEFORE),--before $(BEFORE)) $(BENCH)

bench-volumes: maven native ## compare with Apache BookKeeper on slow volumes; resumable, about 45 minutes for each run on an idle machine, needs root and 20 GB of memory: BEFORE=CHECKOUT RUNS=3 BENCH="--setups hdd"
	$(BIN)/python -m benchmarks.peers.volumes run $(or $(DIR),.cache/bench-volumes) --runs $(or $(RUNS),3) $(if $(BEFORE),--checkout before=$(BEFORE)) $(BENCH)

bench-full-volume: maven native ## the share of a volume that bkctl's and Apache's bookie keep as live data; 50 minutes on an idle machine, needs root and 12 GB of memory: BENCH="--percents 90"
	$(BIN)/python -m benchmarks.peers.full_volume $(BENCH)

bench-curves: $(READY) ## plot the add rate as the work grows; half an hour on an idle machine, 60 GB of disk: DIR=.cache/bench
	$(BIN)/python -m benchmarks.peers curves $(or $(DIR),.cache/bench) --runs $(or $(RUNS),3)
	$(BIN)/python -m benchmarks.peers draw $(or $(DIR),.cache/bench)

bench-table: $(READY) ## update docs/reference/measurements.md from what `make bench` has measured
	$(BIN)/python -m benchmarks.peers page $(or $(DIR),.cache/bench)

measure-storage: $(READY) ## measure restarts, open ledgers and churn: MINUTES=60; needs 12 GB of disk
	$(BIN)/python -m benchmarks.measurements.restarts --ledgers 10000 100000 1000000
	$(BIN)/python -m benchmarks.measurements.restarts --ledgers 10000 --entries-per-ledger 1000 --entry-bytes 1024
	$(BIN)/python -m benchmarks.measurements.open_ledgers
	$(BIN)/python -m benchmarks.measurements.crash_points
	$(BIN)/python -m benchmarks.measurements.churn --minutes $(or $(MINUTES),60)
