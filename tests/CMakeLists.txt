# tests/unit mirrors the tree; the other folders are kinds of test.
add_custom_target(tests)  # every GoogleTest executable
add_library(paramo_test_paths STATIC EXCLUDE_FROM_ALL paths.cc)
target_include_directories(paramo_test_paths PUBLIC ${PROJECT_SOURCE_DIR})
target_compile_definitions(paramo_test_paths PRIVATE
  PARAMO_SOURCE_DIR="${PROJECT_SOURCE_DIR}" PARAMO_BINARY_DIR="${PROJECT_BINARY_DIR}/bin")

add_library(paramo_test_main STATIC EXCLUDE_FROM_ALL test_main.cc)
target_link_libraries(paramo_test_main PUBLIC GTest::gtest GTest::gmock)

# Each compiler run costs seconds however short its source is, so small sets of
# tests share a program. Tests that replace operator new must keep their own.
paramo_shared_tests(common "common_.*")
paramo_shared_tests(rules "common_update|server_(federated|sync)")
paramo_shared_tests(sdk "client_(cli|collective|compression|core|gossip)")
paramo_shared_tests(coordinator
  "server_(admin|coordinator|defaults|groups|monitor|quotas|session_leases)|coordinator_snapshots")
paramo_shared_tests(service "server_(compression|health|pacing|service|snapshot|step)")
paramo_shared_tests(worker "worker_(compute|data|job|parallel|step)")
paramo_shared_tests(tools "bench_.*|(integration|tests)_chaos")
paramo_shared_tests(cluster "cluster|client|client_records")
paramo_shared_tests(control "integration_coordinator.*")

file(GLOB_RECURSE parts RELATIVE ${CMAKE_CURRENT_SOURCE_DIR} CONFIGURE_DEPENDS */CMakeLists.txt)
list(REMOVE_ITEM parts labels/CMakeLists.txt)
foreach(part ${parts} labels/CMakeLists.txt)  # labels need all tests
  get_filename_component(dir ${part} DIRECTORY)
  add_subdirectory(${dir})
endforeach()
