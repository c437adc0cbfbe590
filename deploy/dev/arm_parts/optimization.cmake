# To keep the cross build short, only the libraries with hot loops or golden bits
# are optimized as in a release. Tests get -Og, and all other code -O0.
function(_paramo_optimize_hot_loops)
  foreach(name common_codec common_hash common_ranking common_update server_table
      common_features common_model worker_compute worker_data worker_model)
    target_compile_options(paramo_${name} PRIVATE -O3)
    # The header was precompiled for -O0.
    set_target_properties(paramo_${name} PROPERTIES DISABLE_PRECOMPILE_HEADERS ON)
  endforeach()
  get_target_property(programs tests MANUALLY_ADDED_DEPENDENCIES)
  list(FILTER programs INCLUDE REGEX "_test$")
  foreach(target ${programs} paramo_test_pch)
    target_compile_options(${target} PRIVATE -Og)
  endforeach()
endfunction()

cmake_language(DEFER CALL _paramo_optimize_hot_loops)
