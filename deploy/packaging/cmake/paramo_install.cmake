# Install rules; docs/start/install.md lists the components.
include(GNUInstallDirs)
include(CMakePackageConfigHelpers)

# libparamo.so: the whole C++ SDK, so that users need no third-party headers.
# client/loading is not part of it, and would bring RocksDB into users' programs.
set(sdk)
get_property(folders DIRECTORY client PROPERTY SUBDIRECTORIES)
foreach(folder ${folders})
  get_filename_component(name ${folder} NAME)
  if(TARGET paramo_client_${name} AND NOT name MATCHES "^(cli|import|include|loading)$")
    list(APPEND sdk paramo_client_${name})
  endif()
endforeach()
list(TRANSFORM sdk REPLACE ".+" "$<TARGET_OBJECTS:\\0>" OUTPUT_VARIABLE objects)
add_library(paramo_client SHARED ${objects})
target_link_libraries(paramo_client PRIVATE ${sdk})
target_link_options(paramo_client PRIVATE -Wl,--exclude-libs,ALL)
target_compile_features(paramo_client INTERFACE cxx_std_20)
target_include_directories(paramo_client INTERFACE
  $<BUILD_INTERFACE:${PROJECT_SOURCE_DIR}/client/include>
  $<INSTALL_INTERFACE:${CMAKE_INSTALL_INCLUDEDIR}>)
set_target_properties(paramo_client PROPERTIES
  OUTPUT_NAME paramo EXPORT_NAME client LINKER_LANGUAGE CXX VERSION ${PROJECT_VERSION}
  SOVERSION ${PROJECT_VERSION_MAJOR}.${PROJECT_VERSION_MINOR})

# A program may have its own protobuf, gRPC and Abseil, so the SDK loads renamed
# copies of them from a folder beside it.
if(NOT Python_EXECUTABLE)
  message(FATAL_ERROR "Linking libparamo.so needs Python 3; install python3")
endif()
set(sdk_tools ${PROJECT_SOURCE_DIR}/deploy/packaging/sdk)
set(private_dir paramo-${PROJECT_VERSION})
target_link_options(paramo_client PRIVATE
  -Wl,-z,nodelete  # threads of gRPC may outlive a dlclose
  -Wl,--as-needed,--build-id,--hash-style=gnu -Wl,--version-script=${sdk_tools}/exports.map)
set_property(TARGET paramo_client APPEND PROPERTY INSTALL_RPATH $ORIGIN/${private_dir})
set_property(TARGET paramo_client PROPERTY LINK_DEPENDS
  ${sdk_tools}/exports.map ${sdk_tools}/private_libraries.py ${sdk_tools}/shared_library.py)
set_target_properties(paramo_client PROPERTIES
  BUILD_WITH_INSTALL_RPATH ON INSTALL_RPATH_USE_LINK_PATH ON)
add_custom_command(TARGET paramo_client POST_BUILD VERBATIM
  COMMAND ${Python_EXECUTABLE} -B ${sdk_tools}/private_libraries.py
    $<TARGET_FILE:paramo_client> $<TARGET_FILE_DIR:paramo_client>/${private_dir})
install(DIRECTORY $<TARGET_FILE_DIR:paramo_client>/${private_dir} TYPE LIB COMPONENT sdk)
foreach(library absl grpc protobuf re2)
  install(FILES /usr/share/doc/lib${library}-dev/copyright
    RENAME copyright.${library} TYPE DOC COMPONENT sdk OPTIONAL)
endforeach()

set(programs paramo paramo-coordinator paramo-serve paramo-server paramo-worker)
install(TARGETS ${programs} COMPONENT runtime)
install(TARGETS paramo-bench COMPONENT bench)
install(TARGETS ${programs} paramo-bench
  DESTINATION paramo/bin COMPONENT wheel EXCLUDE_FROM_ALL)
include(paramo_cxx_library)

set(package_dir ${CMAKE_INSTALL_LIBDIR}/cmake/paramo)
write_basic_package_version_file(paramo-config-version.cmake COMPATIBILITY AnyNewerVersion)
install(TARGETS paramo_client EXPORT paramo COMPONENT sdk)
install(EXPORT paramo NAMESPACE paramo:: FILE paramoConfig.cmake
  DESTINATION ${package_dir} COMPONENT sdk)
install(FILES ${PROJECT_BINARY_DIR}/paramo-config-version.cmake
  RENAME paramoConfigVersion.cmake DESTINATION ${package_dir} COMPONENT sdk)
install(DIRECTORY client/include/paramo TYPE INCLUDE COMPONENT sdk)
install(DIRECTORY proto/paramo DESTINATION ${CMAKE_INSTALL_DATADIR}/paramo/proto COMPONENT sdk)

set(units deploy/packaging/systemd)
install(FILES ${units}/paramo-coordinator.service ${units}/paramo-server.service
  DESTINATION lib/systemd/system COMPONENT systemd)
install(FILES ${units}/paramo.conf DESTINATION lib/sysusers.d COMPONENT systemd)
install(FILES deploy/helm/paramo/files/alerts.yaml deploy/helm/paramo/files/grafana.json
  DESTINATION ${CMAKE_INSTALL_DATADIR}/paramo COMPONENT runtime)

# A module is loaded from the directory of its user (common/cuda/module.h).
set(modules paramo_cuda paramo_nccl paramo_parquet)
set(components cuda cuda parquet)
foreach(module component IN ZIP_LISTS modules components)
  if(TARGET ${module})
    install(TARGETS ${module} DESTINATION ${CMAKE_INSTALL_BINDIR} COMPONENT ${component})
    install(TARGETS ${module} DESTINATION paramo/bin COMPONENT wheel EXCLUDE_FROM_ALL)
  endif()
endforeach()
if(PARAMO_HAS_CUDA)
  install(TARGETS paramo_cuda DESTINATION paramo COMPONENT wheel EXCLUDE_FROM_ALL)
endif()
if(PARAMO_HAS_NCCL)
  install(TARGETS paramo_nccl DESTINATION ${CMAKE_INSTALL_LIBDIR} COMPONENT cuda)
  install(TARGETS paramo_nccl DESTINATION paramo COMPONENT wheel EXCLUDE_FROM_ALL)
endif()
