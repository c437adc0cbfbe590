// The input is what a refused client sends.
// Oracle: the response does not depend on how the input is split.
#include <string>

#include "common/base/check.h"
#include "common/transport/server/refusal_dialogue.h"
#include "tests/fuzz/fuzz_target.h"

PARAMO_FUZZ_TARGET(refusal, const uint8_t* data, size_t size) {
  const absl::string_view input(reinterpret_cast<const char*>(data), size);
  paramo::RefusalDialogue whole("no");
  paramo::RefusalDialogue split("no");
  std::string response = split.Respond(input.substr(0, size / 2));
  response += split.Respond(input.substr(size / 2));
  PARAMO_CHECK(response == whole.Respond(input));
  return 0;
}
