# The picture in docs/layers.txt, held against every #include line.
find_package(Python3 REQUIRED COMPONENTS Interpreter)
paramo_add_test(NAME layers.IncludeLines
  COMMAND ${Python3_EXECUTABLE} -B ${CMAKE_CURRENT_SOURCE_DIR}/layers_test.py ${PROJECT_SOURCE_DIR})
set_tests_properties(layers.IncludeLines PROPERTIES LABELS unit TIMEOUT ${PARAMO_TEST_TIMEOUT})
paramo_add_test(NAME layers.Limits
  COMMAND ${Python3_EXECUTABLE} -B ${CMAKE_CURRENT_SOURCE_DIR}/limits_test.py ${PROJECT_SOURCE_DIR})
set_tests_properties(layers.Limits PROPERTIES LABELS unit TIMEOUT ${PARAMO_TEST_TIMEOUT})
paramo_add_test(NAME layers.FaultPoints
  COMMAND ${Python3_EXECUTABLE} -B ${CMAKE_CURRENT_SOURCE_DIR}/fault_points_test.py ${PROJECT_SOURCE_DIR})
set_tests_properties(layers.FaultPoints PROPERTIES LABELS unit TIMEOUT ${PARAMO_TEST_TIMEOUT})
paramo_add_test(NAME layers.CalendarTime
  COMMAND ${Python3_EXECUTABLE} -B ${CMAKE_CURRENT_SOURCE_DIR}/calendar_test.py ${PROJECT_SOURCE_DIR})
set_tests_properties(layers.CalendarTime PROPERTIES LABELS unit TIMEOUT ${PARAMO_TEST_TIMEOUT})
paramo_add_test(NAME layers.DuplicateTypes
  COMMAND ${Python3_EXECUTABLE} -B ${CMAKE_CURRENT_SOURCE_DIR}/duplicate_types_test.py ${PROJECT_SOURCE_DIR})
set_tests_properties(layers.DuplicateTypes PROPERTIES LABELS unit TIMEOUT ${PARAMO_TEST_TIMEOUT})
