# paramo_test(common_base SOURCES ... DEPS ... LABELS unit [ALONE a.cc])
#   GoogleTest sources, which the targets common_base_test and `tests` build with
#   PARAMO_TEST_OPTIONS. Each suite becomes a CTest test, because starting a
#   process takes longer than most cases. With EACH, every case becomes one: for
#   long cases, and those that measure or change their process. With WHOLE, all
#   cases are one test: for suites that share something slow to start.
# paramo_shared_tests(common PATTERN)
#   In a release build, the later paramo_test() calls whose names match PATTERN
#   share the program common_tests. Their CTest names stay the same.
# paramo_add_test(NAME x [CONFIGURATIONS soak] COMMAND ...)
#   Like add_test(), and records the test's processor time.

# Seconds after which CTest takes a test for hung. The longest tests need four
# minutes, and a busy machine is several times slower.
set(PARAMO_TEST_TIMEOUT 900)
set(PARAMO_TIMED ${PROJECT_SOURCE_DIR}/tests/kit/timed)

function(paramo_add_test)
  cmake_parse_arguments(ARG "" "" "COMMAND" ${ARGN})
  list(POP_FRONT ARG_COMMAND program)
  if(TARGET ${program})
    set(program $<TARGET_FILE:${program}>)
  endif()
  add_test(${ARG_UNPARSED_ARGUMENTS} COMMAND ${PARAMO_TIMED} ${program} ${ARG_COMMAND})
endfunction()

# Sets `result` to arguments for paramo_add_test() that leave a test to
# `ctest -C soak` if all of the given files are as in the last release.
function(paramo_soak_unless_changed result)
  set(upgrade ${PROJECT_SOURCE_DIR}/deploy/dev/upgrade)
  file(STRINGS ${upgrade} release REGEX "^last_release=")
  string(REPLACE last_release= "" release ${release})
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${upgrade} ${ARGN})
  execute_process(COMMAND git diff --quiet ${release} -- ${ARGN}
    WORKING_DIRECTORY ${CMAKE_CURRENT_SOURCE_DIR} RESULT_VARIABLE status ERROR_QUIET)
  set(${result} "" PARENT_SCOPE)
  if(status EQUAL 0)
    set(${result} CONFIGURATIONS soak PARENT_SCOPE)
  endif()
endfunction()

function(_paramo_test_program program)
  add_executable(${program} EXCLUDE_FROM_ALL)
  target_include_directories(${program} PRIVATE ${PROJECT_SOURCE_DIR})
  target_link_libraries(${program} PRIVATE paramo_test_main paramo_test_paths Threads::Threads)
  _paramo_make_pch_owner(paramo_test_pch <gtest/gtest.h> <gmock/gmock.h>)
  _paramo_pch(${program} paramo_test_pch)
  target_compile_options(${program} PRIVATE ${PARAMO_TEST_OPTIONS})
  set_target_properties(${program} PROPERTIES LINKER_TYPE "${PARAMO_TEST_LINKER}")
  # All sources are known only at the end of the directory.
  cmake_language(EVAL CODE "cmake_language(DEFER CALL _paramo_group_tests ${program})")
endfunction()

function(_paramo_group_tests program)
  get_property(alone TARGET ${program} PROPERTY PARAMO_ALONE)
  _paramo_unity(${program} ${alone})
endfunction()

# Appends files of the current directory to a property, relative to the target.
function(_paramo_append_files target property)
  get_target_property(base ${target} SOURCE_DIR)
  foreach(file ${ARGN})
    cmake_path(ABSOLUTE_PATH file NORMALIZE)
    cmake_path(RELATIVE_PATH file BASE_DIRECTORY ${base})
    set_property(TARGET ${target} APPEND PROPERTY ${property} ${file})
  endforeach()
endfunction()

function(paramo_shared_tests name pattern)
  if(PARAMO_UNITY AND CMAKE_BUILD_TYPE STREQUAL Release)
    _paramo_test_program(${name}_tests)
    set(paramo_shared_programs ${paramo_shared_programs} ${name}_tests PARENT_SCOPE)
    set(${name}_tests_pattern "^(${pattern})$" PARENT_SCOPE)
  endif()
endfunction()

function(paramo_test name)
  cmake_parse_arguments(ARG "EACH;WHOLE" "" "SOURCES;DEPS;LABELS;ALONE" ${ARGN})
  set(program ${name}_test)
  foreach(shared IN LISTS paramo_shared_programs)
    if(name MATCHES "${${shared}_pattern}")
      set(program ${shared})
    endif()
  endforeach()

  set(list ${CMAKE_CURRENT_BINARY_DIR}/${name}_list.cmake)
  set(script ${CMAKE_CURRENT_FUNCTION_LIST_DIR}/paramo_list_tests.cmake)
  set(list_tests ${CMAKE_COMMAND} -DPROGRAM=$<TARGET_FILE:${program}> -DNAME=${name}
    -DEACH=${ARG_EACH} -DWHOLE=${ARG_WHOLE} -DTIMED=${PARAMO_TIMED} -DOUTPUT=${list})
  if(CMAKE_CROSSCOMPILING_EMULATOR)
    list(APPEND list_tests -DEMULATOR=${CMAKE_CROSSCOMPILING_EMULATOR})
  endif()
  if(TARGET ${program})
    list(JOIN ARG_SOURCES , files)
    add_custom_command(OUTPUT ${list} DEPENDS ${program} ${script} VERBATIM
      COMMAND ${list_tests} -DFOLDER=${CMAKE_CURRENT_SOURCE_DIR} -DFILES=${files} -P ${script})
    add_custom_target(${name}_test DEPENDS ${list})
  else()
    _paramo_test_program(${program})
    add_custom_command(TARGET ${program} POST_BUILD BYPRODUCTS ${list} VERBATIM
      COMMAND ${list_tests} -P ${script})
  endif()
  _paramo_append_files(${program} SOURCES ${ARG_SOURCES})
  _paramo_append_files(${program} PARAMO_ALONE ${ARG_ALONE})
  target_link_libraries(${program} PRIVATE ${ARG_DEPS})
  add_dependencies(tests ${name}_test)

  set(labels ${CMAKE_CURRENT_BINARY_DIR}/${name}_labels.cmake)
  file(CONFIGURE OUTPUT ${labels} @ONLY CONTENT [=[
if(EXISTS "@list@")
  set(listed "")
  include("@list@")
  set_tests_properties(${listed} PROPERTIES LABELS "@ARG_LABELS@" TIMEOUT @PARAMO_TEST_TIMEOUT@)
  list(APPEND paramo_tests ${listed})  # for tests/labels
else()
  add_test(@name@_test_NOT_BUILT @name@_test_NOT_BUILT)
endif()
]=])
  set_property(DIRECTORY APPEND PROPERTY TEST_INCLUDE_FILES ${labels})
endfunction()
