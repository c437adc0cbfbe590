# The package `paramo` for Python: the module _core, and the Python around it.
# Also built by scikit-build-core (pyproject.toml).
if(NOT PARAMO_PYTHON)
  message(STATUS "client/python is left out: it needs python3-dev, pybind11-dev "
    "and python3-numpy (deploy/packages.txt)")
  return()
endif()

pybind11_add_module(paramo_python MODULE NO_EXTRAS
  buffer.cc callbacks.cc calls.cc errors.cc gpu.cc gpu_array.cc
  handle.cc job.cc module.cc group.cc gossip.cc compression.cc
  pending_pull.cc pending_step.cc serving.cc call_parts.cc step_plan.cc task_thread.cc
  batch/batch_keys.cc batch/cpu_batch.cc batch/cuda_batch.cc batch/cuda_call.cc
  batch/cuda_queue.cc batch/host_call.cc batch/key_plans.cc batch/lookahead.cc
  batch/operator_arguments.cc)
# The bindings that a training step does not use. An archive is linked after the
# objects, so the module keeps the fully optimized copies of pybind11's inline functions.
add_library(paramo_python_cold STATIC
  cluster.cc erasure.cc federated.cc model.cc records.cc snapshot.cc takeover.cc)
target_compile_options(paramo_python_cold PRIVATE ${PARAMO_QUICK_OPTIONS})
set_target_properties(paramo_python_cold PROPERTIES CXX_VISIBILITY_PRESET hidden)
target_link_libraries(paramo_python_cold PRIVATE pybind11::module paramo::client_federated
  paramo::client_import paramo::client_model paramo::client_records paramo::client_snapshot)
target_link_libraries(paramo_python PRIVATE paramo_python_cold)
_paramo_unity(paramo_python)
_paramo_unity(paramo_python_cold)
target_include_directories(paramo_python PRIVATE ${PROJECT_SOURCE_DIR})
target_link_libraries(paramo_python PRIVATE paramo::client_collective paramo::client_nccl
  paramo::client_federated paramo::client_gossip paramo::client_model paramo::client_records
  paramo::client_import paramo::client_serving paramo::client_snapshot paramo::client_core
  paramo::common_cuda ${CMAKE_DL_LIBS})
find_package(CUDAToolkit QUIET)  # its headers, against which gpu.cc is compared
if(CUDAToolkit_FOUND)
  target_include_directories(paramo_python SYSTEM PRIVATE ${CUDAToolkit_INCLUDE_DIRS})
endif()
# Beside other users of the same libraries in one process (torch): show nothing
# but the module's entry.
target_link_options(paramo_python PRIVATE -Wl,--exclude-libs,ALL)
# The package as it will be installed, its Python files linked to the source.
set(package ${PROJECT_BINARY_DIR}/python/paramo)
set_target_properties(paramo_python PROPERTIES
  OUTPUT_NAME _core LIBRARY_OUTPUT_DIRECTORY ${package})
file(REMOVE_RECURSE ${package}/torch)  # it may link to files that have moved
file(GLOB_RECURSE files CONFIGURE_DEPENDS RELATIVE ${CMAKE_CURRENT_SOURCE_DIR}/paramo
  paramo/*.py paramo/*.pyi paramo/py.typed)
foreach(file ${files})
  get_filename_component(folder ${package}/${file} DIRECTORY)
  file(MAKE_DIRECTORY ${folder})
  file(CREATE_LINK ${CMAKE_CURRENT_SOURCE_DIR}/paramo/${file} ${package}/${file} SYMBOLIC)
endforeach()
foreach(name cuda nccl)
  string(TOUPPER PARAMO_HAS_${name} is_built)
  if(${is_built})
    file(CREATE_LINK ${CMAKE_RUNTIME_OUTPUT_DIRECTORY}/libparamo_${name}.so
      ${package}/libparamo_${name}.so SYMBOLIC)
  endif()
endforeach()
add_dependencies(paramo_python paramo_cpu)  # for _processor.py
install(TARGETS paramo_python paramo_cpu
  LIBRARY DESTINATION paramo COMPONENT python EXCLUDE_FROM_ALL)
