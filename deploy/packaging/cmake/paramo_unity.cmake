# Compiles several sources of a target as one file, because parsing headers and
# instantiating their templates takes most of the build time.
#
# Sources that define the same name at namespace scope go into different groups.
# If a file-local name clashes with a header of another source in its group,
# list the file under ALONE in its target.
option(PARAMO_UNITY "Compile the sources of a target in groups" ON)
# Larger groups would need more memory than deploy/lib.sh allows a compiler, and
# would leave processors idle. Test sources are longer than others.
set(PARAMO_UNITY_GROUP_SIZE 24)
set(PARAMO_UNITY_TEST_GROUP_SIZE 16)

# Relies on the code style: namespace-scope definitions start in column 1.
# Sets `names`, and `aliases` to the one-line type aliases, which sources may repeat.
function(_paramo_read_definitions source)
  file(READ ${source} text)
  string(REPLACE ";" "@" text "${text}")
  string(REGEX MATCHALL "\nusing [A-Za-z_0-9]+ = [^\n@[]*@" aliases "${text}")
  set(aliases "${aliases}" PARENT_SCOPE)
  string(REGEX REPLACE "\n((inline )?namespace|template|using [a-z]*::)[^\n]*" "" text
    "\n${text}")
  string(REGEX REPLACE "\n(class|struct) [A-Za-z_0-9]+@" "" text "${text}")
  string(REGEX REPLACE "\\[|\\]|\\(| =| ?{| : | final" "@" text "${text}")
  string(REGEX MATCHALL "\n[A-Za-z][^@\n]*@" lines "${text}")
  string(REGEX MATCHALL " [A-Za-z_0-9]+@" names "${lines}")
  set(names "${names}" PARENT_SCOPE)
endfunction()

# _paramo_unity(target [sources to compile alone...])
function(_paramo_unity target)
  get_target_property(sources ${target} SOURCES)
  list(FILTER sources INCLUDE REGEX "^[^/.].*\\.cc$")
  list(LENGTH sources count)
  if(NOT PARAMO_UNITY OR count LESS 2)
    return()
  endif()
  set_target_properties(${target} PROPERTIES UNITY_BUILD ON UNITY_BUILD_MODE GROUP
    UNITY_BUILD_RELOCATABLE ON)
  # GCC takes an included source for a header.
  target_compile_options(${target} PRIVATE $<$<CXX_COMPILER_ID:GNU>:-Wno-subobject-linkage>)
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${sources})
  set(size_max ${PARAMO_UNITY_GROUP_SIZE})
  if(target MATCHES "_tests?$")
    set(size_max ${PARAMO_UNITY_TEST_GROUP_SIZE})
  endif()
  # Neighbours in the list include the same headers, so each source first tries
  # the group of its part of the list, and after a clash all groups in order.
  math(EXPR parts "(${count} + ${size_max} - 1) / ${size_max}")
  set(all_groups "")
  foreach(group RANGE ${count})
    list(APPEND all_groups ${group})
  endforeach()
  set(position 0)
  foreach(source ${sources})
    math(EXPR part "${position} * ${parts} / ${count}")
    math(EXPR position "${position} + 1")
    _paramo_read_definitions(${source})
    foreach(group IN LISTS part all_groups)
      set(new ${names})
      foreach(alias IN LISTS aliases)
        if(alias IN_LIST aliases_${group})
          string(REGEX MATCH " [A-Za-z_0-9]+" name "${alias}")
          list(REMOVE_ITEM new "${name}@")
        endif()
      endforeach()
      set(unused ${new})
      list(REMOVE_ITEM unused ${names_${group}})
      list(LENGTH members_${group} size)
      if("${unused}" STREQUAL "${new}" AND size LESS size_max)
        list(APPEND names_${group} ${names})
        list(APPEND aliases_${group} ${aliases})
        list(APPEND members_${group} ${source})
        if(NOT source IN_LIST ARGN)
          set_source_files_properties(${source} PROPERTIES UNITY_GROUP ${group})
        endif()
        break()
      endif()
    endforeach()
  endforeach()
endfunction()
