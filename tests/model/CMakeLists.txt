# An exhaustive search of the protocols, with and without their rules.
find_package(Python3 REQUIRED COMPONENTS Interpreter)
find_program(PARAMO_SPIN spin)
if(PARAMO_SPIN)
  foreach(model deleted_copies replication sessions)
    paramo_soak_unless_changed(when run.py ${model}.pml)
    paramo_add_test(NAME model.${model} ${when}
      COMMAND ${Python3_EXECUTABLE} ${CMAKE_CURRENT_SOURCE_DIR}/run.py
        ${CMAKE_CURRENT_SOURCE_DIR}/${model}.pml ${CMAKE_CURRENT_BINARY_DIR}/${model})
    set_tests_properties(model.${model} PROPERTIES LABELS model TIMEOUT ${PARAMO_TEST_TIMEOUT})
  endforeach()
else()
  message(STATUS "spin is missing: no test `model` (deploy/packages.txt)")
endif()
