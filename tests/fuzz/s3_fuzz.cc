// The input is parsed as an AWS settings file, as an S3 listing, as an S3 error
// and as the reply of each credential service. No request is sent.
#include "common/blob/s3_client.h"
#include "common/blob/s3_store.h"
#include "tests/fuzz/fuzz_input.h"

PARAMO_FUZZ_TARGET(s3, const uint8_t* data, size_t size) {
  const std::string text = paramo::fuzz::Input(data, size).Rest();
  for (const auto& setting : paramo::ParseAwsSection(text, "default")) {
    PARAMO_CHECK(setting.second.find('\n') == std::string::npos);
  }
  std::vector<paramo::BlobInfo> blobs;
  paramo::ParseS3Listing(text, "p/", blobs).IgnoreError();
  for (const paramo::BlobInfo& blob : blobs) {
    PARAMO_CHECK(blob.key.find("/.") == std::string::npos);
  }
  const absl::Status error = paramo::S3ResponseStatus({"GET"}, {400, {}, text});
  PARAMO_CHECK(!error.ok() && error.message().find('\n') == std::string::npos);
  for (const auto parse :
       {paramo::ParseStsReply, paramo::ParseContainerReply}) {
    PARAMO_CHECK(!parse({400, {}, text}).ok());
    const auto issued = parse({200, {}, text});
    if (!issued.ok()) continue;
    // These two go into headers.
    const std::string sent = issued->access_key + issued->session_token;
    PARAMO_CHECK(sent.find_first_of("\r\n") == std::string::npos);
  }
  return 0;
}
