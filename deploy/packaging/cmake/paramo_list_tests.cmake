# Writes the CTest tests of one paramo_test() to OUTPUT, after PROGRAM is linked.
# If the program is shared, FOLDER and FILES name the sources whose cases count.
cmake_minimum_required(VERSION 4.4)
execute_process(COMMAND ${EMULATOR} ${PROGRAM} --gtest_list_tests
  --gtest_output=xml:${OUTPUT}.xml OUTPUT_QUIET COMMAND_ERROR_IS_FATAL ANY)
file(READ ${OUTPUT}.xml listing)
string(REGEX REPLACE " (value|type)_param=\"[^\"]*\"" "" listing "${listing}")
string(REGEX MATCHALL "<test(suite|case) [^>]*>" elements "${listing}")

# A conformance suite defines its cases in a header that the source includes.
string(REPLACE , ";" files "${FILES}")
list(TRANSFORM files PREPEND ${FOLDER}/)
cmake_path(SET root NORMALIZE ${CMAKE_CURRENT_LIST_DIR}/../../../)
foreach(source IN LISTS files)
  if(EXISTS ${source})
    file(STRINGS ${source} headers REGEX "^#include \"tests/")
    list(TRANSFORM headers REPLACE ".*\"(.*)\".*" "${root}\\1")
    list(APPEND files ${headers})
  endif()
endforeach()

# An object from ccache has the paths of the checkout that first compiled it, so
# only the part from tests/ on is compared.
list(TRANSFORM files REPLACE "^.*/tests/" "tests/")

set(tests "")
foreach(element IN LISTS elements)
  string(REGEX REPLACE " file=\"[^\"]*/tests/" " file=\"tests/" element "${element}")
  string(REGEX MATCH "name=\"([^\"]*)\"( file=\"([^\"]*)\")?" unused "${element}")
  if(NOT CMAKE_MATCH_2)
    set(suite ${CMAKE_MATCH_1})
  elseif(NOT FILES OR CMAKE_MATCH_3 IN_LIST files)
    set(test ${suite})
    set(filter ${suite}.*)
    if(WHOLE)
      set(test All)
    elseif(EACH)
      set(test ${suite}.${CMAKE_MATCH_1})
      set(filter ${test})
    endif()
    list(APPEND tests ${test})
    list(APPEND filters_of_${test} ${filter})
  endif()
endforeach()
if(NOT tests)
  message(FATAL_ERROR "${PROGRAM} lists no tests of ${NAME}")
endif()

set(script "")
string(JOIN "]] [[" command ${TIMED} ${EMULATOR} ${PROGRAM})
list(REMOVE_DUPLICATES tests)
foreach(test IN LISTS tests)
  list(REMOVE_DUPLICATES filters_of_${test})
  list(JOIN filters_of_${test} : filter)
  string(APPEND script
    "add_test(${NAME}.${test} [[${command}]] --gtest_filter=${filter})\n"
    "list(APPEND listed ${NAME}.${test})\n")
endforeach()
file(WRITE ${OUTPUT} "${script}")
