#include "worker/data/files/path_pattern.h"

#include <fnmatch.h>

#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "absl/strings/strip.h"

namespace paramo {
namespace {

constexpr size_t kBraceChoicesMax = 4096;
constexpr char kWildcards[] = "*?[\\";

// As in Spark, `_day=1` is a partition.
bool HasHiddenStart(const std::string& name) {
  return name.starts_with('.') ||
         (name.starts_with('_') && !absl::StrContains(name, '='));
}

// Folder markers in S3, and Hadoop's unfinished copies.
bool IsPlaceholder(const std::string& name) {
  return name.empty() || name.ends_with("_$folder$") ||
         name.ends_with("._COPYING_");
}

}  // namespace

absl::StatusOr<std::vector<std::string>> ExpandBraces(const std::string& text) {
  std::vector<std::string> done;
  std::vector<std::string> pending = {text};
  while (!pending.empty()) {
    std::string glob = std::move(pending.back());
    pending.pop_back();
    const size_t close = glob.find('}');
    const size_t open = glob.rfind('{', close);
    if (close == std::string::npos || open == std::string::npos) {
      done.push_back(std::move(glob));
      continue;
    }
    const absl::string_view view = glob;
    for (const absl::string_view choice :
         absl::StrSplit(view.substr(open + 1, close - open - 1), ',')) {
      pending.push_back(
          absl::StrCat(view.substr(0, open), choice, view.substr(close + 1)));
      if (done.size() + pending.size() <= kBraceChoicesMax) continue;
      return absl::InvalidArgumentError(absl::StrCat(
          "the braces of a pattern give more than ", kBraceChoicesMax,
          " choices; use wildcards or a list of files"));
    }
  }
  return done;
}

PathPattern PathPattern::Parse(absl::string_view glob) {
  PathPattern pattern;
  const size_t root = glob.rfind('/', glob.find_first_of(kWildcards)) + 1;
  pattern.root_ = std::string(glob.substr(0, root));
  pattern.parts_ = absl::StrSplit(glob.substr(root), '/', absl::SkipEmpty());
  std::erase(pattern.parts_, ".");
  // `a*/` and `a*/**` select no file `ab`.
  if (!pattern.parts_.empty() &&
      (glob.back() == '/' || pattern.parts_.back() == "**")) {
    pattern.parts_.emplace_back("*");
  }
  return pattern;
}

PathPattern PathPattern::Folder(const std::string& path) {
  PathPattern pattern;
  pattern.root_ = path.empty() || path.ends_with('/') ? path : path + "/";
  return pattern;
}

std::string PathPattern::Prefix() const {
  if (parts_.empty()) return root_;
  return root_ + parts_[0].substr(0, parts_[0].find_first_of(kWildcards));
}

PathPattern::State PathPattern::Start() const {
  State state;
  Reach(0, state);
  return state;
}

PathPattern::State PathPattern::Enter(const State& state,
                                      const std::string& name) const {
  State next;
  if (IsPlaceholder(name)) return next;
  const bool hidden = HasHiddenStart(name);
  for (const size_t part : state) {
    if (part == parts_.size() || parts_[part] == "**") {
      if (!hidden) Reach(part, next);
    } else if ((!hidden || parts_[part][0] == name[0]) &&
               ::fnmatch(parts_[part].c_str(), name.c_str(), 0) == 0) {
      Reach(part + 1, next);
    }
  }
  return next;
}

bool PathPattern::Selects(absl::string_view path) const {
  if (!absl::ConsumePrefix(&path, root_) || path.empty() ||
      path.back() == '/') {
    return false;
  }
  State state = Start();
  for (const auto name : absl::StrSplit(path, '/', absl::SkipEmpty())) {
    state = Enter(state, std::string(name));
  }
  return Accepts(state);
}

void PathPattern::Reach(size_t part, State& state) const {
  while (state.insert(part).second && part < parts_.size() &&
         parts_[part] == "**") {
    ++part;
  }
}

}  // namespace paramo
