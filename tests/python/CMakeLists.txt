# The Python package against real servers: one CTest test per file, and one
# folder per area. support/ has the helpers that several areas share.
# pytorch/ has a folder per subject, and their shared helpers in fixtures/.
if(NOT TARGET paramo_python)
  return()
endif()
execute_process(COMMAND ${Python_EXECUTABLE} -c "import pytest"
  RESULT_VARIABLE pytest_missing OUTPUT_QUIET ERROR_QUIET)
if(pytest_missing)
  message(STATUS "tests/python is left out: it needs python3-pytest (deploy/packages.txt)")
  return()
endif()

set(python_environment
  PYTHONPATH=${PROJECT_BINARY_DIR}/python:${CMAKE_CURRENT_SOURCE_DIR}
  PYTEST_DISABLE_PLUGIN_AUTOLOAD=1
  PARAMO_BIN=${PROJECT_BINARY_DIR}/bin PARAMO_SOURCE=${PROJECT_SOURCE_DIR})
# deploy/python is the distribution's Python plus the tools of deploy/test.
set(test_python ${Python_EXECUTABLE})
if(test_python STREQUAL /usr/bin/python3)
  set(test_python ${PROJECT_SOURCE_DIR}/deploy/python)
endif()
set(pytest_arguments -m pytest -q -rs -p no:cacheprovider -c
  ${CMAKE_CURRENT_SOURCE_DIR}/pytest.ini --rootdir ${CMAKE_CURRENT_SOURCE_DIR})
set(pytest ${test_python} ${pytest_arguments})
set(preloaded ${test_python} -S ${CMAKE_CURRENT_SOURCE_DIR}/support/preloaded.py)
set(pytest_with_torch ${preloaded} ${pytest_arguments})

set(checked deploy/lint deploy/dev/checks/batches.py deploy/dev/checks/lint.py
  deploy/dev/checks/skips.py deploy/dev/checks/tidy.py deploy/requirements.txt
  deploy/packaging/cmake/paramo_unity.cmake .clang-format .clang-tidy ruff.toml
  client/python/pyproject.toml)
list(TRANSFORM checked PREPEND ${PROJECT_SOURCE_DIR}/)
paramo_soak_unless_changed(when_checks tools/checks_test.py ${checked})

function(paramo_python_test name)
  paramo_add_test(NAME python.${name} ${when_${name}} COMMAND ${ARGN})
  set_tests_properties(python.${name} PROPERTIES LABELS python TIMEOUT ${PARAMO_TEST_TIMEOUT}
    COST 30  # starts before the unit tests, which fill the end of a run evenly
    SKIP_RETURN_CODE 5  # pytest: every test of the file was skipped
    ENVIRONMENT "${python_environment}" WORKING_DIRECTORY ${CMAKE_CURRENT_SOURCE_DIR})
endfunction()

# deploy/dev/gpu_pack_parts/gpu_checks.py also lists these tests.
function(paramo_gpu_test name)
  add_test(NAME gpu.${name} COMMAND ${ARGN})
  set_tests_properties(gpu.${name} PROPERTIES LABELS gpu TIMEOUT ${PARAMO_TEST_TIMEOUT}
    SKIP_RETURN_CODE 5 ENVIRONMENT "${python_environment};PARAMO_TEST_DEVICE=cuda")
endfunction()

file(GLOB files CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/*/*_test.py
  ${CMAKE_CURRENT_SOURCE_DIR}/pytorch/*/*_test.py)
# These files share one process and one cluster.
file(GLOB position_files
  ${CMAKE_CURRENT_SOURCE_DIR}/pytorch/position/torch_position_*_test.py)
list(REMOVE_ITEM files ${position_files})
paramo_python_test(torch_position ${pytest_with_torch} ${position_files})
file(GLOB external_files
  ${CMAKE_CURRENT_SOURCE_DIR}/pytorch/external/torch_external_[rs]*_test.py)
list(REMOVE_ITEM files ${external_files})
paramo_python_test(torch_external ${pytest_with_torch} ${external_files})
# Without a GPU, only soak.devices_real_data runs this file.
set(real_data_file ${CMAKE_CURRENT_SOURCE_DIR}/devices/real_data_test.py)
list(REMOVE_ITEM files ${real_data_file})
paramo_gpu_test(real_data ${pytest_with_torch} -s ${real_data_file})
foreach(file ${files})
  get_filename_component(name ${file} NAME_WE)
  string(REPLACE _test "" name ${name})
  # A file that only starts PyTorch programs also shares the import this way.
  file(STRINGS ${file} imports_torch
    REGEX "import (paramo.)?torch|(importorskip|require).\"(paramo.)?torch|from (paramo.)?torch|TORCH_PYTHON|torch_python")
  set(command ${preloaded} --no-torch ${pytest_arguments} ${file})
  if(imports_torch)
    set(command ${pytest_with_torch} ${file})
  endif()
  paramo_python_test(${name} ${command})
  if(name MATCHES "^devices_")  # once more on a real GPU; see counting_device.py
    paramo_gpu_test(${name} ${command})
  endif()
endforeach()

# The examples in docstrings.
paramo_python_test(doctest ${pytest} -p conftest --doctest-modules
  --ignore ${PROJECT_BINARY_DIR}/python/paramo/torch ${PROJECT_BINARY_DIR}/python/paramo)

# paramo_soak_test(NAME COMMAND ... [LABEL x] [ENVIRONMENT A=B ...]) runs only
# with `ctest -C soak`.
function(paramo_soak_test name)
  cmake_parse_arguments(ARG "" "LABEL" "COMMAND;ENVIRONMENT" ${ARGN})
  add_test(NAME soak.${name} CONFIGURATIONS soak COMMAND ${ARG_COMMAND}
    WORKING_DIRECTORY ${CMAKE_CURRENT_SOURCE_DIR})
  set(labels soak ${ARG_LABEL})
  set(environment ${python_environment} ${ARG_ENVIRONMENT})
  set_tests_properties(soak.${name} PROPERTIES LABELS "${labels}" TIMEOUT 7200
    ENVIRONMENT "${environment}")
endfunction()

set(soak ${pytest} -s -o python_functions=soak_)
paramo_soak_test(snapshot_chaos ENVIRONMENT PARAMO_CHAOS_SEEDS=2-21
  COMMAND ${pytest} snapshots/snapshot_chaos_test.py)
paramo_soak_test(storage_recovery ENVIRONMENT PARAMO_CHAOS_SEEDS=1-12
  COMMAND ${pytest} -s storage/recovery_chaos_test.py)
paramo_soak_test(storage_recovery_xfs
  ENVIRONMENT PARAMO_CHAOS_SEEDS=13-24 PARAMO_CHAOS_FILE_SYSTEM=xfs
  COMMAND ${pytest} -s storage/recovery_chaos_test.py)
# A seed mostly waits, so these run well side by side.
foreach(seeds 1-13 14-26 27-39 40-52)
  paramo_soak_test(random_operator_${seeds} ENVIRONMENT PARAMO_CHAOS_SEEDS=${seeds}
    COMMAND ${pytest} -s advice/random_operator_test.py)
endforeach()
paramo_soak_test(storage_memory COMMAND ${soak} storage/storage_memory_test.py)
paramo_soak_test(storage_compat COMMAND ${soak} storage/storage_compat_test.py)
paramo_soak_test(scale COMMAND ${soak} coordinator/scale_soak.py)
paramo_soak_test(repairs COMMAND ${pytest} -s coordinator/repairs_soak.py)
paramo_soak_test(storage_large_shards COMMAND ${pytest} -s storage/large_shards_soak.py)
paramo_soak_test(beyond_memory COMMAND ${pytest} -s storage/beyond_memory_soak.py)
paramo_soak_test(storage_erasures COMMAND ${pytest} -s storage/erasure_soak.py)
paramo_soak_test(install COMMAND ${soak} deploy/install_test.py)
paramo_soak_test(model_life COMMAND ${soak} pytorch/life/torch_life_test.py)
paramo_soak_test(torch_resuming COMMAND ${soak} pytorch/runs/torch_resuming_test.py)
paramo_soak_test(torch_ageing COMMAND ${soak} pytorch/life/torch_ageing_test.py)
paramo_soak_test(example_counts COMMAND ${soak} pytorch/position/torch_faults_test.py)
paramo_soak_test(devices_real_data ENVIRONMENT PARAMO_TEST_DEVICE=cpu
  COMMAND ${pytest} -s ${real_data_file})
# The combinations of parameters that the default run leaves out.
foreach(file ${files} ${position_files} ${external_files})
  file(STRINGS ${file} has_more REGEX "@covering|mark.soak")
  if(has_more)
    get_filename_component(name ${file} NAME_WE)
    string(REPLACE _test "" name ${name})
    paramo_soak_test(combinations.${name} COMMAND ${pytest} -m soak ${file})
  endif()
endforeach()
set_tests_properties(soak.combinations.devices_jobs PROPERTIES TIMEOUT 14400)
paramo_soak_test(federated COMMAND ${soak} federated/federated_fault_test.py
  federated/federated_worker_test.py)
paramo_soak_test(upgrade LABEL upgrade COMMAND ${PROJECT_SOURCE_DIR}/deploy/dev/upgrade)
paramo_soak_test(torch_oldest LABEL oldest COMMAND ${PROJECT_SOURCE_DIR}/deploy/dev/oldest_torch)
