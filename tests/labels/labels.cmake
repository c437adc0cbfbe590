# The area of every test, and the quick tier. Each pattern is a regular
# expression that must match the start of a CTest name. A test may be in several
# areas. `ctest -L` matches any part of a label, so no label may contain another.
#
# A test needs no pattern if its name has an area as its first word, for example
# soak.federated or every test of client_test, or if it is in a folder of
# tests/unit or tests/python that is named after an area.
area(client client_core fuzz.wire_reply fuzz.records cluster.*ClientModel
  cluster.SimpleClient)
area(collectives client_collective client_compression server_groups fuzz.ring)
area(commands client_cli e2e.Command e2e.Dev bad_input.Arguments
  bad_input.Config fuzz.key_list fuzz.table_flags)
area(compat)
area(coordinator common_etcd common_routing coordinators etcd_kv
  server_defaults server_operations server_quotas server_session_leases
  cluster.ControlPlane chaos.Etcd fuzz.cluster_state
  fuzz.state_delta soak.repairs soak.scale)
area(data common_tensor_file worker_job fuzz.path_pattern
  "fuzz.(csv|debgraph|gzip|idx|libsvm|parquet|survey|tensor_file)")
area(deploy soak.install "[a-z0-9_.]*debian")
area(devices device gpu python.replica_gpu)
area(docs protocol python.doctest)
area(federated)
area(gossip)
area(health advice/ common_metrics server_admin server_monitor
  soak.random_operator)
area(libraries "common_(base|clock|config|fault|hash|mem|strand|text)"
  "fuzz.(arguments|cgroup|config|fault|value|yaml)")
area(replication chaos model sim server_operations
  "cluster.*(Balance|Failover|Kill|LostShard|Move|Repair|Replicas|Promote)"
  bad_input.Divergence bad_input.Replication python.rows_fault
  "[a-z0-9_.]*(mixed|upgrade)")
area(requests rows/ bad_input cluster common_codec common_ranking
  "server_(allocations|compression|pacing|service|shard|step|table)" common_update
  "fuzz.(compressed|data_service|decode|hints)")
area(security coordinators python.copied_directory common_etcd
  "common_blob.*(Auth|Sign|Credential)" "fuzz.(refusal|socket_table|tls)")
area(serving python.torch_versions fuzz.registry fuzz.rpc_session
  fuzz.infer_request)
area(snapshots common_blob "[a-z0-9_.]*snapshot" fuzz.manifest fuzz.s3
  fuzz.erasure_run)
area(storage integration_log server_log server_store server_table
  "cluster.*(Budget|Damaged|DataDirectory|Kill|Restart|SmallLog)"
  bad_input.Database bad_input.Store chaos.Evicting fuzz.stored_runs
  soak.beyond_memory)
area(tools bench integration_chaos layers tests_ "[a-z0-9_.]*sanitiz"
  soak.combinations)
area(torch pytorch/*/ python.replica_ python.replica$ python.federated_torch
  soak.model_life soak.example_counts python.devices)
area(training e2e.Debgraph e2e.Demo e2e.Training server_agreement server_sync
  "worker_(compute|job|model|parallel|step)" python.strategy fuzz.job
  fuzz.model_schema)
area(transport common_wire "cluster.*SharedMemory"
  "fuzz.(bundle|shm_envelope|wire)")

# A few minutes on two idle cores: the unit tests, and a few tests with real
# processes in every area.
quick(client_ common_ coordinator_snapshots server_ worker_ device.Cpu
  bench_figures layers protocol
  client.ClientTest cluster.*FailoverTest cluster.RepairTest cluster.RestartTest
  bad_input.SectionTest e2e.CommandTest e2e.TrainingTest.BspWeights
  integration_coordinator.CoordinatorTest sim.seeds transport.Stream
  fuzz.gossip python.collective_state$ python.doctest$ python.federated_owner$
  python.gossip$ python.health$ python.image$ python.snapshot_format$
  python.storage_compat$ python.surface$ python.released_suite$
  python.table$ python.tls_access$ python.torch$)

# Those in the areas storage and coordinator stay on the disk.
in_memory(bad_input bench client cluster e2e transport worker_)

# Their floods use both cores, and delay another client's push by seconds.
# Beside other tests, that push can reach its deadline.
first_and_alone(bad_input.OverloadTest bad_input.FrozenBackupTest)
# These mostly wait, so they run beside the chaos tests, which have a cost of 100.
cost(90 coordinators etcd_kv transport.Stall bad_input.DeadlineTest
  python.network$ python.coordinator_recovery$ python.copied_directory$
  python.storage_damage$ python.storage_loss$ python.durability$
  python.recovery_chaos$ python.advice$ python.random_operator$)
# These are long, and would otherwise finish alone.
cost(60 python.kubernetes$)
cost(40 e2e.Demo e2e.Training cluster python.parallel$ python.strategy$
  python.compression_worker$ python.torch_fault_points$
  "python.storage_[^dl]")
# These never wait. One at a time, they use the processor time that the waiting
# tests leave after the chaos tests, and that the unit tests leave at the end.
cost_in_turn(80 model python.install$ python.storage_memory$ python.daily_runs$
  python.lake_files$ "python.(cuda_)?image$" device.Emulated)
cost_in_turn(29 python.site$ python.surface$ python.checks$)
