# For deploy/wheel: the Python module for several interpreters in one build tree.
# The target `portable` builds the install components `portable` and `wheel`.
set(PARAMO_PORTABLE_PYTHONS "" CACHE STRING "The interpreters of the portable wheel")
if(NOT PARAMO_PORTABLE_PYTHONS)
  return()
endif()

add_custom_target(portable)
foreach(target ${programs} paramo-bench ${modules})  # from paramo_install.cmake
  if(TARGET ${target})
    add_dependencies(portable ${target})
  endif()
endforeach()
add_dependencies(portable paramo_cpu)
install(TARGETS paramo_cpu DESTINATION paramo COMPONENT portable EXCLUDE_FROM_ALL)

get_target_property(sources paramo_python SOURCES)
get_target_property(cold_sources paramo_python_cold SOURCES)
list(TRANSFORM cold_sources PREPEND client/python/)
list(TRANSFORM sources PREPEND client/python/)
get_target_property(libraries paramo_python LINK_LIBRARIES)
list(FILTER libraries EXCLUDE REGEX "^(pybind11::|Python::|paramo_python_cold$)")
file(CONFIGURE OUTPUT module.map CONTENT "{ global: PyInit__core; local: *; };\n")

foreach(python ${PARAMO_PORTABLE_PYTHONS})
  execute_process(COMMAND ${python} -c
    "import sysconfig as s; print(*s.get_config_vars('SOABI', 'INCLUDEPY'), sep=';', end='')"
    OUTPUT_VARIABLE settings COMMAND_ERROR_IS_FATAL ANY)
  list(POP_FRONT settings abi headers)
  set(target _core.${abi})
  add_library(${target} MODULE ${sources})
  add_library(${target}_cold STATIC ${cold_sources})  # as in client/python
  target_compile_options(${target}_cold PRIVATE ${PARAMO_QUICK_OPTIONS})
  target_link_libraries(${target} PRIVATE ${target}_cold)
  foreach(part ${target} ${target}_cold)
    set_target_properties(${part} PROPERTIES PREFIX "" CXX_VISIBILITY_PRESET hidden)
    _paramo_unity(${part})
    target_include_directories(${part} SYSTEM PRIVATE ${headers} ${pybind11_INCLUDE_DIR})
    # The module has a private C++ runtime, so it must not share pybind11's state with PyTorch.
    target_compile_definitions(${part} PRIVATE PYBIND11_COMPILER_TYPE="_paramo")
    target_link_libraries(${part} PRIVATE ${libraries})
  endforeach()
  target_link_options(${target} PRIVATE -Wl,--version-script=${PROJECT_BINARY_DIR}/module.map)
  add_dependencies(portable ${target})
  install(TARGETS ${target} DESTINATION paramo COMPONENT portable EXCLUDE_FROM_ALL)
endforeach()
