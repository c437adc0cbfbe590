#include "common/text/timestamp.h"

#include "absl/strings/ascii.h"
#include "absl/strings/str_format.h"
#include "absl/strings/strip.h"

namespace paramo {
namespace {

// Consumes `prefix` and two digits whose value is at most `max`, or nothing.
bool ConsumePair(absl::string_view& text, absl::string_view prefix, int max,
                 int& value) {
  absl::string_view rest = text;
  if (!absl::ConsumePrefix(&rest, prefix) || rest.size() < 2 ||
      !absl::ascii_isdigit(rest[0]) || !absl::ascii_isdigit(rest[1])) {
    return false;
  }
  const int pair = (rest[0] - '0') * 10 + (rest[1] - '0');
  if (pair > max) return false;
  value = pair;
  text = rest.substr(2);
  return true;
}

// Returns the seconds east of UTC.
std::optional<int> ParseZone(absl::string_view text) {
  absl::ConsumePrefix(&text, " ");
  if (text.empty() || text == "Z" || text == "UTC") return 0;
  const bool west = text[0] == '-';
  int hours = 0;
  int minutes = 0;
  if (!ConsumePair(text, west ? "-" : "+", 23, hours)) return {};
  ConsumePair(text, text.size() == 3 ? ":" : "", 59, minutes);
  if (!text.empty()) return {};
  return (west ? -60 : 60) * (hours * 60 + minutes);
}

}  // namespace

std::optional<Timestamp> Timestamp::Parse(absl::string_view text) {
  int century = 0, year = 0, month = 0, day = 0;
  if (!ConsumePair(text, "", 99, century) || !ConsumePair(text, "", 99, year) ||
      !ConsumePair(text, "-", 12, month) || !ConsumePair(text, "-", 31, day)) {
    return {};
  }
  Timestamp time = {absl::CivilSecond(century * 100 + year, month, day), ""};
  if (time.utc.month() != month) return {};  // no such day
  if (text.empty()) return time;
  int hour = 0, minute = 0, second = 0;
  if (!ConsumePair(text, text[0] == 'T' ? "T" : " ", 23, hour) ||
      !ConsumePair(text, ":", 59, minute)) {
    return {};
  }
  if (ConsumePair(text, ":", 59, second) && absl::ConsumePrefix(&text, ".")) {
    const auto digits = text.substr(0, text.find_first_not_of("0123456789"));
    if (digits.empty()) return {};
    time.fraction = digits.substr(0, digits.find_last_not_of('0') + 1);
    text.remove_prefix(digits.size());
  }
  const std::optional<int> zone = ParseZone(text);
  if (!zone.has_value()) return {};
  time.utc += (hour * 60 + minute) * 60 + second - *zone;
  return time;
}

std::string Timestamp::ToString() const {
  std::string text =
      absl::StrFormat("%04d-%02d-%02d", utc.year(), utc.month(), utc.day());
  if (utc == absl::CivilDay(utc) && fraction.empty()) return text;
  absl::StrAppendFormat(&text, " %02d:%02d:%02d%s%s", utc.hour(), utc.minute(),
                        utc.second(), fraction.empty() ? "" : ".", fraction);
  return text;
}

double Timestamp::UnixSeconds() const {
  double part = 0;
  for (auto digit = fraction.rbegin(); digit != fraction.rend(); ++digit) {
    part = (part + (*digit - '0')) / 10;
  }
  return static_cast<double>(utc - absl::CivilSecond(1970)) + part;
}

}  // namespace paramo
