# An exhaustive search of the protocols, with and without their rules.
find_package(Python3 REQUIRED COMPONENTS Interpreter)
find_program(PARAMO_SPIN spin)
if(PARAMO_SPIN)
  add_test(NAME model
    COMMAND ${Python3_EXECUTABLE} ${CMAKE_CURRENT_SOURCE_DIR}/run.py
      ${CMAKE_CURRENT_SOURCE_DIR}/replication.pml ${CMAKE_CURRENT_BINARY_DIR})
  add_test(NAME model.sessions
    COMMAND ${Python3_EXECUTABLE} ${CMAKE_CURRENT_SOURCE_DIR}/run.py
      ${CMAKE_CURRENT_SOURCE_DIR}/sessions.pml ${CMAKE_CURRENT_BINARY_DIR}/sessions)
  add_test(NAME model.deleted_copies
    COMMAND ${Python3_EXECUTABLE} ${CMAKE_CURRENT_SOURCE_DIR}/run.py
      ${CMAKE_CURRENT_SOURCE_DIR}/deleted_copies.pml ${CMAKE_CURRENT_BINARY_DIR}/deleted_copies)
  set_tests_properties(model model.sessions model.deleted_copies
    PROPERTIES LABELS "model" TIMEOUT ${PARAMO_TEST_TIMEOUT})
else()
  message(STATUS "spin is missing: no test `model` (deploy/packages.txt)")
endif()
