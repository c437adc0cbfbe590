# Sets PARAMO_HAS_PARQUET and the target paramo_arrow. Only a module that is
# loaded at run time links Apache Arrow (worker/data/formats/parquet_module.h).
set(PARAMO_PARQUET AUTO CACHE STRING "Build the Parquet module: AUTO, ON or OFF")
set(PARAMO_ARROW_DIR "" CACHE PATH
  "The folder of the Python package pyarrow, or the prefix of Arrow's C++ libraries")
set(PARAMO_HAS_PARQUET OFF)
string(TOUPPER "${PARAMO_PARQUET}" parquet_mode)
if(parquet_mode STREQUAL OFF)
  return()
elseif(NOT parquet_mode MATCHES "^(AUTO|ON)$")
  message(FATAL_ERROR "PARAMO_PARQUET is `${PARAMO_PARQUET}`; expected AUTO, ON or OFF")
endif()

set(arrow_dir ${PARAMO_ARROW_DIR})
if(NOT arrow_dir AND SKBUILD)  # pip has installed pyarrow (pyproject.toml)
  execute_process(COMMAND ${Python_EXECUTABLE} -c
    "import importlib.util as u; print(u.find_spec('pyarrow').submodule_search_locations[0])"
    OUTPUT_VARIABLE arrow_dir OUTPUT_STRIP_TRAILING_WHITESPACE ERROR_QUIET)
endif()

find_path(arrow_include parquet/arrow/reader.h HINTS ${arrow_dir}/include NO_CACHE)
if(arrow_include)
  file(STRINGS ${arrow_include}/arrow/util/config.h arrow_so REGEX "ARROW_SO_VERSION ")
  string(REGEX MATCH "[0-9]+" arrow_so "${arrow_so}")
  # pyarrow has only the versioned names.
  foreach(name arrow parquet)
    find_library(${name}_library lib${name}.so.${arrow_so}
      HINTS ${arrow_dir} ${arrow_dir}/lib NO_CACHE)
  endforeach()
endif()
if(NOT arrow_library OR NOT parquet_library OR arrow_so LESS 2500)
  set(arrow_error "Apache Arrow 25 or later was not found; set PARAMO_ARROW_DIR")
  if(parquet_mode STREQUAL ON)
    message(FATAL_ERROR "PARAMO_PARQUET is ON, but: ${arrow_error}")
  endif()
  message(STATUS "Building without Parquet: ${arrow_error}")
  return()
endif()
set(PARAMO_HAS_PARQUET ON)

add_library(paramo_arrow INTERFACE)
target_include_directories(paramo_arrow SYSTEM INTERFACE ${arrow_include})
target_link_libraries(paramo_arrow INTERFACE ${parquet_library} ${arrow_library})
