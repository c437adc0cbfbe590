# The area of every test, and the quick tier. Each pattern is a regular
# expression that must match the start of a CTest name. A test may be in several
# areas. `ctest -L` matches any part of a label, so no label may contain another.
#
# A test whose name has an area as its first word needs no pattern, for example
# python.storage_damage, soak.federated or every test of client_test. The same
# holds for the folders of tests/unit, such as server_replication.
area(client client_core python.bundle python.errors python.instances
  python.lifetime python.pull_future python.table$ python.topk fuzz.wire_reply
  python.records fuzz.records cluster.*ClientModel cluster.SimpleClient)
area(collectives client_compression server_groups python.collective
  python.compression_reduce python.replica_ python.replica$ python.strategy
  fuzz.ring)
area(commands client_cli e2e.Command e2e.Dev python.table_delta
  python.table_files bad_input.Arguments bad_input.Config fuzz.table_flags)
area(coordinator common_etcd common_routing coordinators etcd_kv
  server_operations cluster.ControlPlane python.operations chaos.Etcd
  fuzz.cluster_state fuzz.state_delta)
area(data common_tensor_file worker_job python.own_data python.parquet
  python.shares python.trained_model python.daily_runs python.lake_files
  python.continued_training fuzz.path_pattern
  "fuzz.(csv|debgraph|gzip|idx|libsvm|parquet|survey|tensor_file)")
area(deploy python.cuda_image python.image "(python|soak).install"
  python.kubernetes "[a-z0-9_.]*debian")
area(devices device gpu python.gpu python.replica_gpu)
area(docs protocol python.doctest python.examples python.site python.tutorial)
area(federated)
area(gossip)
area(health common_metrics server_admin server_monitor python.dashboard
  python.monitoring)
area(libraries "common_(base|config|hash|mem|strand)"
  "fuzz.(arguments|cgroup|config|value|yaml)")
area(replication chaos model sim server_operations
  "cluster.*(Balance|Failover|Kill|LostShard|Move|Repair|Replicas|Promote)"
  bad_input.Divergence bad_input.Replication python.rows_fault
  "[a-z0-9_.]*(capabilit|mixed|upgrade)")
area(requests bad_input cluster common_codec common_ranking
  "server_(allocations|compression|pacing|rule|service|shard|step|table)"
  python.request python.rows python.compression_push
  "fuzz.(compressed|data_service|decode|hints)")
area(security coordinators python.tls python.copied_directory common_etcd
  "common_blob.*(Auth|Sign|Credential)" fuzz.tls)
area(serving python.versions python.version_chain python.torch_versions
  fuzz.registry)
area(snapshots common_blob "[a-z0-9_.]*snapshot" fuzz.manifest fuzz.s3)
area(storage integration_log server_log server_store server_table
  "cluster.*(Budget|Damaged|DataDirectory|Kill|Restart|SmallLog)"
  bad_input.Database bad_input.Store chaos.Evicting python.copied_directory
  python.power_loss fuzz.stored_runs)
area(tools bench integration_chaos layers tests_chaos python.checks
  "[a-z0-9_.]*sanitiz")
area(torch python.model_state python.recommender python.replica_
  python.replica$ python.torchrec python.federated_torch soak.model_life
  soak.example_counts python.devices)
area(training e2e.Debgraph e2e.Demo e2e.Training server_agreement server_sync
  "worker_(compute|job|model|parallel|step)" python.compression_worker
  python.job python.parallel python.strategy fuzz.job fuzz.model_schema)
area(transport common_wire "cluster.*SharedMemory" python.network
  "fuzz.(bundle|shm_envelope|wire)")

# About five minutes on two idle cores: the unit tests, and a few tests with real
# processes in every area.
quick(client_ common_ coordinator_snapshots server_ worker_ device.Cpu
  bench_figures layers protocol
  client.ClientTest cluster.*FailoverTest cluster.RepairTest cluster.RestartTest
  bad_input.SectionTest e2e.CommandTest e2e.TrainingTest.BspWeights
  integration_coordinator.CoordinatorTest sim.seeds transport.Stream
  fuzz.gossip python.collective_state$ python.doctest$ python.federated_owner$
  python.gossip$ python.health$ python.image$ python.snapshot_format$
  python.storage_compat$ python.table$ python.tls_access$ python.torch$)
