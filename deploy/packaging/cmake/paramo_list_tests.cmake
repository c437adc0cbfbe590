# Writes the CTest tests of a GoogleTest program to OUTPUT: one for each suite,
# or with EACH one for each case. paramo_test() runs this script after linking.
cmake_minimum_required(VERSION 3.22)
execute_process(COMMAND ${PROGRAM} --gtest_list_tests
  OUTPUT_VARIABLE listing COMMAND_ERROR_IS_FATAL ANY)
string(REGEX REPLACE " *#[^\n]*" "" listing "${listing}")  # parameter values
string(REPLACE "\n" ";" lines "${listing}")

set(script "")
macro(add_filtered_test test filter)
  string(APPEND script
    "add_test(${NAME}.${test} [[${PROGRAM}]] --gtest_filter=${filter})\n"
    "list(APPEND listed ${NAME}.${test})\n")
endmacro()

foreach(line IN LISTS lines)
  if(line MATCHES "^([^ ]+)\\.$")
    set(suite ${CMAKE_MATCH_1})
    if(NOT EACH)
      add_filtered_test(${suite} ${suite}.*)
    endif()
  elseif(EACH AND line MATCHES "^  ([^ ]+)$")
    add_filtered_test(${suite}.${CMAKE_MATCH_1} ${suite}.${CMAKE_MATCH_1})
  endif()
endforeach()
if(NOT script)
  message(FATAL_ERROR "${PROGRAM} lists no tests")
endif()
file(WRITE ${OUTPUT} "${script}")
