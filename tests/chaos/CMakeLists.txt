# Faults in real processes, and the checker of what they promised.
add_library(paramo_tests_chaos STATIC
  bulk_load.cc bulk_model.cc client_load.cc clients.cc cluster.cc
  cluster_shape.cc faults.cc file_damage.cc health_watch.cc inspect.cc
  isolation.cc judge.cc ledger.cc oracle.cc pacing.cc proxy.cc proxy_link.cc
  replay.cc report.cc request_checks.cc run.cc scalar_rule.cc scene.cc
  shard_logs.cc socket_owner.cc storage_faults.cc storage_watch.cc
  counting_job.cc job_faults.cc
  gray_faults.cc progress_watch.cc slow_disk.cc small_disks.cc)
target_include_directories(paramo_tests_chaos PUBLIC ${PROJECT_SOURCE_DIR})
target_link_libraries(paramo_tests_chaos
  PUBLIC paramo::client_cli paramo::client_core paramo::client_include
    paramo::common_base paramo::common_config paramo::common_routing
    paramo::common_transport paramo::server_log paramo::tests_etcd
    paramo::tests_kit absl::synchronization Threads::Threads
  PRIVATE paramo::common_wire paramo::proto nlohmann_json::nlohmann_json)
paramo_compile_quickly(paramo_tests_chaos)
_paramo_unity(paramo_tests_chaos)

# The servers of a run with disk faults load it. A sanitizer must be loaded first.
if(NOT PARAMO_SANITIZE)
  add_library(slow_disk MODULE disk_preload.cc)
  target_include_directories(slow_disk PRIVATE ${PROJECT_SOURCE_DIR})
  # The fortified headers define some of its functions inline.
  target_compile_options(slow_disk PRIVATE -U_FORTIFY_SOURCE)
  target_link_options(slow_disk PRIVATE -Wl,--as-needed)
  set_target_properties(slow_disk PROPERTIES
    LIBRARY_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/tests)
  add_dependencies(paramo_tests_chaos slow_disk)
endif()

paramo_binary(paramo-chaos SOURCES chaos_main.cc DEPS paramo_tests_chaos)
# It runs them.
add_dependencies(paramo-chaos paramo paramo-coordinator paramo-server
  paramo-worker)

# The five default runs inject 60 faults together. Few of them kill etcd or a
# coordinator, because those faults last three times as long as the others.
# Their clients slow down while the tool only waits.
set(light --shards 8 --idle-pace 50ms)
set(short_run paramo-chaos --clients 3 --replicas 2 --seed 1
  --kinds kill9,stop,delay,partition,disk_full,coordinator_kill,worker_kill)
paramo_add_test(NAME chaos.ShortRun COMMAND ${short_run} ${light} --faults 17)
paramo_add_test(NAME chaos.Etcd
  COMMAND paramo-chaos --store etcd --clients 2 --replicas 2 --faults 6 --seed 1
    ${light} --kinds etcd_kill,coordinator_kill,kill9)
paramo_add_test(NAME chaos.Replay
  COMMAND paramo-chaos --rule adam --clients 2 --replicas 2 --faults 16 --seed 1
    ${light} --kinds kill9,stop,worker_kill)
paramo_add_test(NAME chaos.Evicting
  COMMAND paramo-chaos --evict --clients 2 --replicas 2 --faults 16 --seed 1
    ${light} --kinds kill9,stop,partition,disk_full)
# With this timeout, a busy machine does not take the intact replica away.
paramo_add_test(NAME chaos.Storage
  COMMAND paramo-chaos --evict --clients 2 --replicas 2 --faults 5 --seed 1
    ${light} --failure-timeout 5s
    --kinds lost_files,stale_files,bit_rot,over_budget,all_disks_full)
paramo_add_test(NAME chaos.LargeSteps
  COMMAND paramo-chaos --large-steps --pace 20ms --clients 1 --replicas 2 --faults 6
    --seed 1 ${light} --server-threads 8 --failure-timeout 2s --kinds kill9,stop,partition)
# With a grace, as by default, the servers keep log for one that returns.
set(small_run paramo-chaos --small-disks --clients 2 --idle-pace 50ms --crash-grace 300ms)
paramo_add_test(NAME chaos.SmallDisks
  COMMAND ${small_run} --faults 6 --seed 1 --kinds kill9,stop,partition)
add_test(NAME soak.storage_small_disks CONFIGURATIONS soak
  COMMAND ${small_run} --servers 4 --store etcd --faults 60 --seed 2
    --kinds kill9,stop,partition,disk_full,coordinator_kill,lost_files)
set_tests_properties(soak.storage_small_disks
  PROPERTIES LABELS soak TIMEOUT 7200 PROCESSORS 2)
# They use a failure timeout of 300 ms and keep a core busy, so few other tests
# may run beside them.
set_tests_properties(chaos.ShortRun chaos.Etcd chaos.Evicting chaos.Replay
  chaos.Storage chaos.LargeSteps chaos.SmallDisks
  PROPERTIES LABELS chaos TIMEOUT ${PARAMO_TEST_TIMEOUT} PROCESSORS 2 COST 100
    RESOURCE_LOCK chaos)

# Only the jobs matter here, so the client is slow. With one replica, a full
# disk refuses its shards' pushes for as long as it lasts.
set(job_run paramo-chaos --clients 1 --shards 8 --pace 50ms --failure-timeout 5s
  --kinds job_quota,job_memory,job_disk)
paramo_add_test(NAME chaos.Refusals COMMAND ${job_run} --replicas 1 --faults 3 --seed 1)
set_tests_properties(chaos.Refusals
  PROPERTIES LABELS chaos TIMEOUT ${PARAMO_TEST_TIMEOUT} COST 60)
add_test(NAME soak.training_refusals CONFIGURATIONS soak
  COMMAND ${job_run} --replicas 2 --faults 60 --seed 2)
set_tests_properties(soak.training_refusals PROPERTIES LABELS soak TIMEOUT 7200)

# With its slow clients this run mostly waits, so any test may run beside it.
set(gray_run paramo-chaos --clients 2 --shards 8 --pace 100ms
  --kinds hung_disk,slow_disk,partial_partition,one_way,slow_link,lossy_link)
paramo_add_test(NAME chaos.Gray
  COMMAND ${gray_run} --durability synced --faults 6 --seed 1
    --failure-timeout 1s)
set_tests_properties(chaos.Gray
  PROPERTIES LABELS chaos TIMEOUT ${PARAMO_TEST_TIMEOUT} COST 90)
# Twelve runs of 25 faults, in four shapes of cluster.
set(gray_shapes "--servers=4 --durability=synced" "--durability=synced"
  "--replicas=3 --durability=synced" "--durability=logged")
foreach(seed RANGE 1 12)
  math(EXPR index "${seed} % 4")
  list(GET gray_shapes ${index} shape)
  separate_arguments(shape)
  add_test(NAME soak.replication_gray_${seed} CONFIGURATIONS soak
    COMMAND ${gray_run} ${shape} --faults 25 --linger 15s --seed ${seed})
  set_tests_properties(soak.replication_gray_${seed}
    PROPERTIES LABELS soak TIMEOUT 7200)
endforeach()

add_test(NAME soak.replication_chaos CONFIGURATIONS soak
  COMMAND ${short_run} --faults 34)
set_tests_properties(soak.replication_chaos
  PROPERTIES LABELS soak TIMEOUT 7200 PROCESSORS 2)
foreach(seed 1 2 3)
  add_test(NAME soak.storage_chaos_${seed} CONFIGURATIONS soak
    COMMAND paramo-chaos --store etcd --evict --faults 60 --seed ${seed})
  set_tests_properties(soak.storage_chaos_${seed}
    PROPERTIES LABELS soak TIMEOUT 7200 PROCESSORS 2)
endforeach()
