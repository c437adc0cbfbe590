# The page, Chart.js and its licence as a library, so that the coordinator needs
# no files at run time.
find_file(PARAMO_CHART_JS NAMES chart.min.js chart.umd.js REQUIRED
  PATHS /usr/share/javascript/chart.js DOC "Chart.js 3 or 4 (libjs-chart.js)")
find_file(PARAMO_CHART_JS_LICENSE copyright REQUIRED NO_DEFAULT_PATH
  PATHS /usr/share/doc/libjs-chart.js DOC "The licence of Chart.js")
configure_file(${PARAMO_CHART_JS} chart.js COPYONLY)
configure_file(${PARAMO_CHART_JS_LICENSE} chart-license.txt COPYONLY)

set(out ${CMAKE_CURRENT_BINARY_DIR})
file(GLOB files CONFIGURE_DEPENDS page/*.html page/*.css page/*.js page/*.svg)
list(APPEND files ${out}/chart.js ${out}/chart-license.txt)
add_custom_command(OUTPUT ${out}/files.cc VERBATIM
  COMMAND ${CMAKE_COMMAND} "-DFILES=${files}" -DOUTPUT=${out}/files.cc
    -P ${CMAKE_CURRENT_SOURCE_DIR}/embed.cmake
  DEPENDS ${files} embed.cmake)
add_library(paramo_dashboard_files STATIC ${out}/files.cc)
target_include_directories(paramo_dashboard_files PRIVATE ${PROJECT_SOURCE_DIR})
