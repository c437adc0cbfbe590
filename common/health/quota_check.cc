#include "common/health/quota_check.h"

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"

namespace paramo::health {

Result CheckQuotas(const Observation& seen) {
  constexpr double kNearlyFull = 0.9;  // as in ParamoQuotaNearlyFull
  bool has_quota = false;
  Names full;
  Names nearly_full;
  for (const Process& process : seen.processes) {
    for (const auto& [prefix, limit] :
         MetricsByLabel(process, "paramo_quota_stored_limit_bytes{prefix=\"")) {
      has_quota = true;
      const double used = MetricOf(
          process,
          absl::StrCat("paramo_quota_stored_bytes{prefix=\"", prefix, "\"}"));
      if (!(used / limit > kNearlyFull)) continue;
      (used > limit ? full : nearly_full)
          .push_back(
              absl::StrFormat("%s (%.0f%%)", prefix, 100 * used / limit));
    }
  }
  if (!has_quota) return std::nullopt;
  constexpr char kAdvice[] =
      "delete rows or tables of that prefix, or raise its quota with `paramo "
      "quota set PREFIX --bytes SIZE`";
  Finding finding = Good("none is nearly full");
  AddProblem(finding, Verdict::kCare, "full, so new keys are refused", full,
             kAdvice);
  AddProblem(finding, Verdict::kCare, "nearly full", nearly_full, kAdvice);
  return finding;
}

}  // namespace paramo::health
