# Compiles several sources of a target as one file, because parsing headers and
# instantiating their templates takes most of the build time.
#
# Sources that define the same name at namespace scope go into different groups.
# If a file-local name clashes with a header of another source in its group,
# list the file under ALONE in its target.
option(PARAMO_UNITY "Compile the sources of a target in groups" ON)
set(PARAMO_UNITY_GROUP_SIZE 8)

# Relies on the code style: namespace-scope definitions start in column 1.
function(_paramo_defined_names source result)
  file(READ ${source} text)
  string(REGEX REPLACE "\n(namespace|template|using [a-z]*::)[^\n]*" "" text "\n${text}")
  string(REGEX REPLACE "\\[|\\]|;|\\(| =| ?{| : | final" "@" text "${text}")
  string(REGEX MATCHALL "\n[A-Za-z][^@\n]*@" lines "${text}")
  string(REGEX MATCHALL " [A-Za-z_0-9]+@" names "${lines}")
  set(${result} "${names}" PARENT_SCOPE)
endfunction()

# _paramo_unity(target [sources to compile alone...])
function(_paramo_unity target)
  get_target_property(sources ${target} SOURCES)
  list(FILTER sources INCLUDE REGEX "^[^/.].*\\.cc$")
  list(LENGTH sources count)
  if(NOT PARAMO_UNITY OR count LESS 2)
    return()
  endif()
  set_target_properties(${target} PROPERTIES UNITY_BUILD ON UNITY_BUILD_MODE GROUP)
  # GCC takes an included source for a header.
  target_compile_options(${target} PRIVATE $<$<CXX_COMPILER_ID:GNU>:-Wno-subobject-linkage>)
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${sources})
  foreach(source ${sources})
    _paramo_defined_names(${source} names)
    foreach(group RANGE ${count})
      set(unused ${names})
      list(REMOVE_ITEM unused ${names_${group}})
      list(LENGTH members_${group} size)
      if("${unused}" STREQUAL "${names}" AND size LESS PARAMO_UNITY_GROUP_SIZE)
        list(APPEND names_${group} ${names})
        list(APPEND members_${group} ${source})
        if(NOT source IN_LIST ARGN)
          set_source_files_properties(${source} PROPERTIES UNITY_GROUP ${group})
        endif()
        break()
      endif()
    endforeach()
  endforeach()
endfunction()
