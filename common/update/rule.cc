#include "common/update/rule.h"

#include <algorithm>
#include <numeric>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/latest_rule.h"
#include "common/base/log.h"
#include "common/update/registry.h"

namespace paramo {
namespace {

// Levenshtein distance, for suggestions. Both words are short: `text` is cut
// by the caller.
size_t EditDistance(const std::string& text, const std::string& word) {
  std::vector<size_t> row(word.size() + 1);
  std::iota(row.begin(), row.end(), size_t{0});
  for (size_t i = 0; i < text.size(); ++i) {
    size_t diagonal = row[0]++;
    for (size_t j = 0; j < word.size(); ++j) {
      const size_t replaced = diagonal + (text[i] == word[j] ? 0 : 1);
      diagonal = row[j + 1];
      row[j + 1] = std::min({replaced, row[j] + 1, row[j + 1] + 1});
    }
  }
  return row.back();
}

// "; did you mean X?" when one of `words` is near, and the list in any case.
std::string Hint(const std::string& text, absl::string_view noun,
                 const std::vector<std::string>& words) {
  std::string hint;
  for (const std::string& word : words) {
    if (text.size() <= 64 && EditDistance(text, word) <= 2) {
      absl::StrAppend(&hint, "; did you mean \"", word, "\"?");
      break;
    }
  }
  return absl::StrCat(hint, " (", noun, ": ", absl::StrJoin(words, ", "), ")");
}

absl::Status CheckValue(const RuleInfo& info, const RuleParam& param,
                        double value) {
  const double rounded = static_cast<float>(value);
  const bool in_range = param.below_max
                            ? value < param.max && rounded < param.max
                            : value <= param.max;
  // Written so that NaN, for which every comparison is false, is refused.
  if (value >= param.min && in_range) return absl::OkStatus();
  return absl::InvalidArgumentError(absl::StrCat(
      "rule ", info.name, ": ", param.name, " = ", value, " is outside [",
      param.min, ", ", param.max, param.below_max ? ")" : "]",
      " (values are rounded to f32); the default is ", param.default_value));
}

absl::StatusOr<RuleParamValues> ResolveParams(
    const RuleInfo& info, const std::map<std::string, double>& given) {
  RuleParamValues values;
  std::vector<std::string> names;
  for (const RuleParam& param : info.params) {
    values[param.name] = param.default_value;
    names.push_back(param.name);
  }
  for (const auto& [name, value] : given) {
    if (values.count(name) == 0) {
      return absl::InvalidArgumentError(
          absl::StrCat("rule ", info.name, " has no parameter \"",
                       Printable(name), "\"", Hint(name, "parameters", names)));
    }
    values[name] = value;
  }
  for (const RuleParam& param : info.params) {
    const absl::Status status = CheckValue(info, param, values[param.name]);
    if (!status.ok()) return status;
  }
  return values;
}

}  // namespace

absl::StatusOr<std::unique_ptr<Rule>> MakeRule(
    absl::string_view name, const std::map<std::string, double>& params) {
  if (name == kLatestRule && params.empty()) return MakeLatestRule();
  std::vector<std::string> names;
  for (const auto& [known, make] : kRuleFactories) {
    if (known == name) {
      const RuleInfo& info = *FindRule(name);
      absl::StatusOr<RuleParamValues> values = ResolveParams(info, params);
      if (!values.ok()) return values.status();
      return make(info, *values);
    }
    names.push_back(known);
  }
  const std::string text(name.data(), name.size());
  return absl::InvalidArgumentError(absl::StrCat(
      "unknown rule \"", Printable(name), "\"", Hint(text, "rules", names)));
}

}  // namespace paramo
