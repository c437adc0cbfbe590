# Writes the definition of DashboardFiles() in files.h.
#   cmake -DFILES=a.js;b.css -DOUTPUT=files.cc -P embed.cmake
set(type.html text/html)
set(type.css text/css)
set(type.js text/javascript)
set(type.svg image/svg+xml)
set(type.txt text/plain)
foreach(file ${FILES})
  cmake_path(GET file FILENAME name)
  cmake_path(GET file EXTENSION LAST_ONLY extension)
  file(READ ${file} text)
  string(APPEND entries "{\"/${name}\", \"${type${extension}}; charset=utf-8\", "
    "R\"embedded(${text})embedded\"sv},\n")
endforeach()
file(WRITE ${OUTPUT} "#include \"server/coordinator/dashboard/files.h\"
std::span<const paramo::DashboardFile> paramo::DashboardFiles() {
  using namespace std::literals;
  static constexpr DashboardFile kFiles[] = {${entries}};
  return kFiles;
}
")
