# The simulator runs the protocol code as it is. Its negative controls run the
# same sources compiled with seeded bugs (server/replication/seeded_bugs.h).
file(GLOB protocol CONFIGURE_DEPENDS
     ${PROJECT_SOURCE_DIR}/server/replication/*.cc)
list(APPEND protocol ${PROJECT_SOURCE_DIR}/common/routing/returning_copy.cc)
foreach(source balance copysets placement planner zones
               cluster_facts graces handover_turns move_round rebalancer repair_round room_ledger shares
               replica_sets replica_sets_move replica_sets_return shard_evidence
               fences replica_sets_promote replica_sets_progress progress_judge
               second_replica server_sizes)
  list(APPEND protocol ${PROJECT_SOURCE_DIR}/server/coordinator/placement/${source}.cc)
endforeach()
set(world checker.cc client.cc coordinator.cc disk.cc faults.cc
          gray_fault.cc gray_phase.cc hosted_shard.cc leases.cc network.cc server.cc
          late_replica.cc older_disks.cc silent_servers.cc world.cc)
set(deps paramo::server_log paramo::common_hash paramo::common_wire)

paramo_binary(paramo-sim SOURCES sim_main.cc disk_fleet.cc repair_scenario.cc ${world} ${protocol}
  DEPS ${deps})
# It runs for much less time than it takes to compile.
add_executable(paramo-sim-bugs bugs_main.cc controls.cc ${world} ${protocol})
target_link_libraries(paramo-sim-bugs PRIVATE ${deps} paramo_cpu_guard)
paramo_compile_quickly(paramo-sim-bugs)
target_compile_definitions(paramo-sim-bugs PRIVATE PARAMO_SEEDED_BUGS)
# Many small files that change together: as one they compile in a quarter.
set_target_properties(paramo-sim paramo-sim-bugs PROPERTIES
  UNITY_BUILD ON UNITY_BUILD_BATCH_SIZE 0)

paramo_add_test(NAME sim.seeds COMMAND paramo-sim --seeds 200)
paramo_add_test(NAME sim.gray COMMAND paramo-sim --gray --seeds 6)
paramo_add_test(NAME sim.leases COMMAND paramo-sim --leases --seeds 50)
paramo_add_test(NAME sim.older_disks COMMAND paramo-sim --older-disks --seeds 100)
paramo_add_test(NAME sim.late_replica COMMAND paramo-sim --late-replica --seeds 100)
paramo_add_test(NAME sim.bugs COMMAND paramo-sim-bugs)
paramo_add_test(NAME sim.repairs COMMAND paramo-sim --repairs --seeds 2000)
paramo_add_test(NAME sim.repair_bug COMMAND paramo-sim --repairs --admission-bug --seeds 30)
set_tests_properties(sim.repair_bug PROPERTIES PASS_REGULAR_EXPRESSION "overfills server")
set_tests_properties(sim.seeds sim.gray sim.leases sim.older_disks sim.late_replica
  sim.bugs sim.repairs sim.repair_bug PROPERTIES LABELS "sim" TIMEOUT ${PARAMO_TEST_TIMEOUT})

add_test(NAME soak.replication_gray_sim CONFIGURATIONS soak
  COMMAND paramo-sim --gray --seeds 100)
set_tests_properties(soak.replication_gray_sim PROPERTIES LABELS soak TIMEOUT 7200)
