# If the compiler is not the distribution's, an installation carries its C++ library
# in lib/paramo. The distribution's libraries also work with that later release.
# Static linking would put two copies in a process, because gRPC and RocksDB load one.
set(cxx_dir ${CMAKE_INSTALL_LIBDIR}/paramo)
set(cxx_files)
foreach(name libstdc++.so.6 libgcc_s.so.1)
  execute_process(COMMAND ${CMAKE_CXX_COMPILER} ${CMAKE_CXX_COMPILER_ARG1} -print-file-name=${name}
    OUTPUT_VARIABLE original OUTPUT_STRIP_TRAILING_WHITESPACE COMMAND_ERROR_IS_FATAL ANY)
  if(NOT IS_ABSOLUTE "${original}")  # only the loader's path has it
    continue()
  endif()
  file(REAL_PATH ${original} original)
  if(original MATCHES "^(/usr)?/lib")
    continue()
  endif()
  set(copy ${PROJECT_BINARY_DIR}/${cxx_dir}/${name})
  file(MAKE_DIRECTORY ${PROJECT_BINARY_DIR}/${cxx_dir})
  execute_process(COMMAND ${CMAKE_STRIP} --strip-debug -o ${copy}.new ${original}
    COMMAND_ERROR_IS_FATAL ANY)
  file(RENAME ${copy}.new ${copy})  # leaves running programs undisturbed
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${original})
  list(APPEND cxx_files ${copy})
endforeach()
if(NOT cxx_files)
  return()
endif()

foreach(component runtime bench sdk)
  install(FILES ${cxx_files} DESTINATION ${cxx_dir} COMPONENT ${component})
  install(FILES ${sdk_tools}/copyright.gcc TYPE DOC COMPONENT ${component})
endforeach()

file(RELATIVE_PATH from_programs ${CMAKE_INSTALL_FULL_BINDIR} ${CMAKE_INSTALL_FULL_LIBDIR}/paramo)
set_target_properties(${programs} paramo-bench PROPERTIES
  BUILD_WITH_INSTALL_RPATH ON INSTALL_RPATH_USE_LINK_PATH ON)
set_property(TARGET ${programs} paramo-bench APPEND PROPERTY INSTALL_RPATH $ORIGIN/${from_programs})
# Unlike DT_RUNPATH, DT_RPATH precedes LD_LIBRARY_PATH, where a conda environment may put an
# older libstdc++. lib/paramo has nothing else, so the search for Arrow and CUDA is as usual.
set_property(TARGET ${programs} paramo-bench APPEND PROPERTY LINK_OPTIONS LINKER:--disable-new-dtags)
set_property(TARGET paramo_client APPEND PROPERTY INSTALL_RPATH $ORIGIN/paramo)

# A user's program loads libstdc++ before libparamo.so can, so it links this copy too,
# unless its own compiler brings a later one.
set(later "$<AND:$<CXX_COMPILER_ID:GNU>,$<VERSION_GREATER:$<CXX_COMPILER_VERSION>,${CMAKE_CXX_COMPILER_VERSION}>>")
target_link_libraries(paramo_client INTERFACE
  "$<INSTALL_INTERFACE:$<$<NOT:${later}>:$<INSTALL_PREFIX>/${cxx_dir}/libstdc++.so.6>>")
