#include "client/cli/demo/json_lines.h"

#include <cerrno>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/string_view.h"
#include "absl/strings/strip.h"
#include "common/base/status.h"

namespace paramo::cli {

JsonLines::~JsonLines() {
  if (file_ != nullptr && file_ != stdout) std::fclose(file_);
}

absl::Status JsonLines::Open(const std::string& path) {
  if (path.empty()) return absl::OkStatus();
  file_ = path == "-" ? stdout : std::fopen(path.c_str(), "we");
  return file_ != nullptr
             ? absl::OkStatus()
             : ErrnoStatus(errno, absl::StrCat("cannot write ", path));
}

void JsonLines::Write(const std::string& line) {
  if (file_ == nullptr) return;
  std::fprintf(file_, "%s\n", line.c_str());
  std::fflush(file_);
}

std::string JsonFileOf(const std::vector<std::string>& args) {
  for (size_t i = 0; i < args.size(); ++i) {
    absl::string_view value = args[i];
    if (absl::ConsumePrefix(&value, "--json=")) return std::string(value);
    if (value == "--json" && i + 1 < args.size() &&
        !absl::StartsWith(args[i + 1], "--")) {
      return args[i + 1];
    }
  }
  return "";
}

}  // namespace paramo::cli
