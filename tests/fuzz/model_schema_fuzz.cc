// The input is a model's schema. One that is accepted survives a round trip.
#include "common/model/model_schema.h"
#include "common/model/unseen_values.h"
#include "tests/fuzz/fuzz_input.h"

PARAMO_FUZZ_TARGET(model_schema, const uint8_t* data, size_t size) {
  const auto schema =
      paramo::DecodeSchema(paramo::fuzz::Input(data, size).Rest());
  if (!schema.ok()) {
    PARAMO_CHECK(absl::IsDataLoss(schema.status()) ||
                 absl::IsFailedPrecondition(schema.status()));
    return 0;
  }
  const std::string text = paramo::EncodeSchema(*schema);
  const auto again = paramo::DecodeSchema(text);
  PARAMO_CHECK(again.ok() && paramo::EncodeSchema(*again) == text);
  PARAMO_CHECK(paramo::CheckSameModel(*schema, *again).ok());
  PARAMO_CHECK(paramo::UnseenValues(schema->format).Shares().size() ==
               schema->format.fields());
  PARAMO_CHECK(schema->model.Tables().size() >= 2);
  return 0;
}
