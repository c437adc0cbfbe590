# tests/unit mirrors the tree; the other folders are kinds of test.
add_custom_target(tests)  # every GoogleTest executable
add_library(paramo_test_main STATIC EXCLUDE_FROM_ALL test_main.cc)
target_link_libraries(paramo_test_main PUBLIC GTest::gtest GTest::gmock)

file(GLOB_RECURSE parts RELATIVE ${CMAKE_CURRENT_SOURCE_DIR} CONFIGURE_DEPENDS */CMakeLists.txt)
list(REMOVE_ITEM parts labels/CMakeLists.txt)
foreach(part ${parts} labels/CMakeLists.txt)  # labels need all tests
  get_filename_component(dir ${part} DIRECTORY)
  add_subdirectory(${dir})
endforeach()
