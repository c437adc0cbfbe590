# Adds the labels of labels.cmake to the tests in the list `paramo_tests`, and
# defines the test that fails if a label is missing. CTest runs this file each
# time it starts, because only then are the GoogleTest names known.
cmake_policy(VERSION 3.22)

# Sets `matches` to the tests whose names start with one of the patterns. A
# pattern that ends with a slash stands for the files in that folder of
# tests/python.
function(find_tests)
  set(patterns "")
  foreach(pattern IN LISTS ARGN)
    if(pattern MATCHES "/$")
      file(GLOB pattern ${CMAKE_CURRENT_LIST_DIR}/../python/${pattern}*_test.py)
      list(TRANSFORM pattern REPLACE "^.*/(.*)_test.py$" "python.\\1$")
    endif()
    list(APPEND patterns ${pattern})
  endforeach()
  list(JOIN patterns "|" patterns)
  set(matches ${paramo_tests})
  list(FILTER matches INCLUDE REGEX "^(${patterns})")
  set(matches ${matches} PARENT_SCOPE)
endfunction()

function(add_label label)
  if(ARGN)
    set_tests_properties(${ARGN} PROPERTIES LABELS ${label})  # CTest appends
  endif()
endfunction()

function(area label)
  set(prefix "(python|soak|fuzz|common|server|worker|integration)[._]")
  find_tests("(${prefix})?${label}([._]|$)" ${label}/ ${ARGN})
  add_label(${label} ${matches})
  set(areas ${areas} ${label} PARENT_SCOPE)
  set(tests_of_${label} ${matches} PARENT_SCOPE)
endfunction()

function(quick)
  find_tests(${ARGN})
  add_label(quick ${matches})
  set(quick_tests ${matches} PARENT_SCOPE)
endfunction()

# CTest starts the tests with the highest cost first.
function(cost value)
  find_tests(${ARGN})
  if(matches)
    set_tests_properties(${matches} PROPERTIES COST ${value})
  endif()
endfunction()

# Like cost(), but only one test of all such calls runs at a time.
function(cost_in_turn value)
  find_tests(${ARGN})
  if(matches)
    set_tests_properties(${matches} PROPERTIES COST ${value} RESOURCE_LOCK computing)
  endif()
endfunction()

# Runs the tests alone and before all others, so that no processor is idle while
# CTest waits for other tests to end.
function(first_and_alone)
  find_tests(${ARGN})
  if(matches)
    set_tests_properties(${matches} PROPERTIES COST 1000 RUN_SERIAL ON)
  endif()
endfunction()

# Keeps the temporary files of GoogleTest programs in memory, if there is room.
# Journaling and syncing them takes a seventh of the processor time.
function(in_memory)
  find_tests(${ARGN})
  list(REMOVE_ITEM matches "" ${tests_of_storage} ${tests_of_coordinator})
  execute_process(COMMAND stat --file-system "--format=%a * %S" /dev/shm
    OUTPUT_VARIABLE bytes OUTPUT_STRIP_TRAILING_WHITESPACE ERROR_QUIET)
  math(EXPR gibibytes "(0${bytes}) >> 30")
  set(changes PARAMO_TEST_MEMORY_DIR=set:/dev/shm TMPDIR=set:/dev/shm)
  # LD_PRELOAD cannot express a path with one of its separators.
  if(EXISTS "${sparse_files}" AND NOT sparse_files MATCHES "[ :]")
    list(APPEND changes LD_PRELOAD=path_list_append:${sparse_files})
  endif()
  if(matches AND gibibytes GREATER_EQUAL 8 AND NOT DEFINED ENV{TMPDIR})
    foreach(test IN LISTS matches)
      set(changes_of_${test} ${changes} PARENT_SCOPE)
    endforeach()
  endif()
endfunction()

# Applies in_memory(). If TEST_CPU_DIR is set, also gives each test a file there
# for tests/kit/timed, in a folder for the test's first area.
function(set_environments)
  foreach(label IN LISTS areas)
    foreach(test IN LISTS tests_of_${label})
      if(DEFINED ENV{TEST_CPU_DIR} AND NOT DEFINED file_of_${test})
        string(REPLACE / _ file_of_${test} ${test})
        file(MAKE_DIRECTORY $ENV{TEST_CPU_DIR}/${label})
        list(APPEND changes_of_${test}
          TEST_CPU_FILE=set:$ENV{TEST_CPU_DIR}/${label}/${file_of_${test}})
      endif()
    endforeach()
  endforeach()
  foreach(test IN LISTS paramo_tests)
    if(changes_of_${test})
      set_tests_properties(${test} PROPERTIES ENVIRONMENT_MODIFICATION "${changes_of_${test}}")
    endif()
  endforeach()
endfunction()

# Sets `problems` to a message for each gap in the labels.
function(find_problems)
  set(problems "")
  set(unlabelled ${paramo_tests})
  foreach(label IN LISTS areas)
    list(REMOVE_ITEM unlabelled "" ${tests_of_${label}})
    set(slow ${tests_of_${label}})
    list(REMOVE_ITEM slow "" ${quick_tests})
    if(slow AND slow STREQUAL tests_of_${label})
      list(APPEND problems "the area ${label} has no quick test")
    endif()
  endforeach()
  list(TRANSFORM unlabelled APPEND " has no area")
  set(problems ${problems} ${unlabelled} PARENT_SCOPE)
endfunction()

include(${CMAKE_CURRENT_LIST_DIR}/labels.cmake)
set_environments()
find_problems()
set(check labels.EveryTestHasAnArea)
add_test(${check} sh -c [[
  for problem; do echo "tests/labels/labels.cmake: $problem"; done; test $# = 0
]] sh ${problems})
set_tests_properties(${check} PROPERTIES LABELS "unit;tools;quick")
