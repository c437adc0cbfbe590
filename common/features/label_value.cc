#include "common/features/label_value.h"

#include <cmath>

#include "absl/strings/ascii.h"
#include "absl/strings/numbers.h"

namespace paramo {

LabelValue ParseLabel(absl::string_view text) {
  double number = 0;
  if (absl::SimpleAtod(text, &number) && std::isfinite(number)) return number;
  if (bool yes = false; absl::SimpleAtob(text, &yes)) return yes ? 1.0 : 0.0;
  return absl::AsciiStrToLower(text);
}

}  // namespace paramo
