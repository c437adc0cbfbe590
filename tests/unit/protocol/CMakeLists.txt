# The rules that docs/internals/protocol.md and docs/internals/replication.md
# number, held against the names of tests.
find_package(Python3 REQUIRED COMPONENTS Interpreter)
paramo_add_test(NAME protocol.EveryRuleHasATest
  COMMAND ${Python3_EXECUTABLE} -B ${CMAKE_CURRENT_SOURCE_DIR}/protocol_test.py ${PROJECT_SOURCE_DIR})
set_tests_properties(protocol.EveryRuleHasATest PROPERTIES LABELS unit TIMEOUT ${PARAMO_TEST_TIMEOUT})
