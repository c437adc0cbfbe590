#include "worker/data/example_files.h"

#include <glob.h>

#include <algorithm>
#include <cerrno>
#include <filesystem>

#include "common/base/status.h"
#include "worker/data/csv.h"
#include "worker/data/libsvm.h"
#include "worker/data/line_reader.h"

namespace paramo {
namespace {

namespace fs = std::filesystem;

absl::Status AddFiles(const fs::path& path, std::vector<std::string>& files) {
  std::error_code error;
  if (fs::is_directory(path, error)) {
    for (fs::directory_iterator entry(path, error), end; !error && entry != end;
         entry.increment(error)) {
      const char first = entry->path().filename().string()[0];
      if (first == '.' || first == '_') continue;
      PARAMO_RETURN_IF_ERROR(AddFiles(entry->path(), files));
    }
  } else {
    files.push_back(path.string());
  }
  return error ? ErrnoStatus(error.value(), "opening " + path.string())
               : absl::OkStatus();
}

// The name of an existing file is never treated as a pattern.
std::vector<std::string> Expand(const std::string& pattern) {
  std::vector<std::string> paths = {pattern};
  if (std::error_code error; fs::exists(pattern, error)) return paths;
  glob_t found = {};
  if (::glob(pattern.c_str(), GLOB_BRACE | GLOB_TILDE, nullptr, &found) == 0) {
    paths.assign(found.gl_pathv, found.gl_pathv + found.gl_pathc);
  }
  ::globfree(&found);
  return paths;
}

}  // namespace

absl::StatusOr<std::vector<std::string>> ListDataFiles(
    const std::string& pattern) {
  std::vector<std::string> files;
  for (const std::string& path : Expand(pattern)) {
    PARAMO_RETURN_IF_ERROR(AddFiles(path, files));
  }
  if (files.empty()) {
    return absl::NotFoundError(pattern + ": the folder has no data files");
  }
  std::sort(files.begin(), files.end());
  return files;
}

absl::Status ReadExamples(const std::string& pattern,
                          const ExampleFormat& format,
                          const ExampleSink& sink) {
  PARAMO_ASSIGN_OR_RETURN(const auto files, ListDataFiles(pattern));
  for (const std::string& file : files) {
    PARAMO_ASSIGN_OR_RETURN(LineReader reader,
                            LineReader::Open(file, /*bytes_max=*/UINT64_MAX));
    PARAMO_RETURN_IF_ERROR(format.csv() ? ReadCsv(reader, format, sink)
                                        : ReadLibsvm(reader, format, sink));
  }
  return absl::OkStatus();
}

}  // namespace paramo
