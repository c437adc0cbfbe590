# Hands the names of all tests to apply.cmake. This directory is added last, so
# CTest has read every other test when it runs that file.
set(names "")
get_property(directories DIRECTORY .. PROPERTY SUBDIRECTORIES)
foreach(directory IN LISTS directories)
  get_property(tests DIRECTORY ${directory} PROPERTY TESTS)
  list(APPEND names ${tests})
endforeach()

# paramo_test() appends the tests of each GoogleTest program to the same list.
set(names_file ${CMAKE_CURRENT_BINARY_DIR}/names.cmake)
file(CONFIGURE OUTPUT ${names_file} @ONLY
  CONTENT "list(APPEND paramo_tests \"@names@\")
set(sparse_files \"@PROJECT_BINARY_DIR@/tests/libsparse_files.so\")\n")
set_property(DIRECTORY APPEND PROPERTY TEST_INCLUDE_FILES
  ${names_file} ${CMAKE_CURRENT_SOURCE_DIR}/apply.cmake)
