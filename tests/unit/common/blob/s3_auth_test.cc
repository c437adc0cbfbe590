// Signatures and the choice, parsing and refresh of credentials. These tests
// send no requests.
#include <fstream>
#include <future>

#include "common/blob/credential_cache.h"
#include "common/blob/s3_client.h"
#include "common/blob/s3_signature.h"
#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "tests/unit/common/blob/scratch_directory.h"

namespace paramo {
namespace {

using ::testing::EndsWith;
using ::testing::HasSubstr;

absl::Time Day(int year, int month, int day) {
  return absl::FromCivil(absl::CivilDay(year, month, day), absl::UTCTimeZone());
}

std::string Authorization(HttpCall call) {
  SignS3Call(
      {"AKIAIOSFODNN7EXAMPLE", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"},
      "us-east-1", Day(2013, 5, 24), call);
  return call.headers["authorization"];
}

// The keys and signatures are those of the examples in the S3 API reference.
TEST(S3Signature, MatchesThePublishedExamples) {
  const std::string url = "https://examplebucket.s3.amazonaws.com";
  EXPECT_EQ(Authorization({"GET", url + "/test.txt", {{"range", "bytes=0-9"}}}),
            "AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/20130524/"
            "us-east-1/s3/aws4_request, SignedHeaders=host;range;"
            "x-amz-content-sha256;x-amz-date, Signature=f0e8bdb87c964420e857bd"
            "35b5d6ed310bd44f0170aba48dd91039c6036bdb41");
  EXPECT_THAT(Authorization({"PUT",
                             url + "/test%24file.text",
                             {{"date", "Fri, 24 May 2013 00:00:00 GMT"},
                              {"x-amz-storage-class", "REDUCED_REDUNDANCY"}},
                             "Welcome to Amazon S3."}),
              EndsWith("98ad721746da40c64f1a55b78f14c238d841ea1380cd77a1b5971af"
                       "0ece108bd"));
  EXPECT_THAT(Authorization({"GET", url + ":443/?max-keys=2&prefix=J"}),
              EndsWith("34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711"
                       "ef69dc6f7"));
}

TEST(StallDetector, AllowsKeepAlivesButNotSilence) {
  StallDetector stall(absl::ZeroDuration());
  for (int second = 0; second <= 600; ++second) {  // a byte every 10 s
    ASSERT_FALSE(stall.IsStalled(second / 10, absl::Seconds(second)));
  }
  EXPECT_FALSE(stall.IsStalled(60, absl::Seconds(619)));
  EXPECT_TRUE(stall.IsStalled(60, absl::Seconds(620)));
}

class CredentialSourceTest : public ::testing::Test {
 protected:
  absl::StatusOr<S3Settings> Load() {
    return LoadS3Settings([&](const char* name) { return variables_[name]; });
  }
  template <typename Source>
  Source Chosen() {
    return std::get<Source>(Load().value().credentials);
  }
  std::string Refusal() { return std::string(Load().status().message()); }
  void WriteConfig(const std::string& text) {
    variables_["AWS_CONFIG_FILE"] = home_.path + "/config";
    std::ofstream(home_.path + "/config") << text;
  }

  const ScratchDirectory home_;
  std::map<std::string, std::string> variables_ = {{"HOME", home_.path}};
};

TEST_F(CredentialSourceTest, KeysPrecedeWebIdentityAndThatTheContainer) {
  variables_["AWS_CONTAINER_CREDENTIALS_FULL_URI"] = "http://127.0.0.1:1/a";
  EXPECT_EQ(Chosen<ContainerEndpoint>().url, "http://127.0.0.1:1/a");
  variables_["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"] = "/b";
  EXPECT_EQ(Chosen<ContainerEndpoint>().url, "http://169.254.170.2/b");
  variables_["AWS_WEB_IDENTITY_TOKEN_FILE"] = "token";
  EXPECT_THAT(Refusal(), HasSubstr("without AWS_ROLE_ARN"));
  variables_["AWS_ROLE_ARN"] = "role";
  variables_["AWS_REGION"] = "eu-west-1";
  EXPECT_EQ(Chosen<WebIdentity>().url, "https://sts.eu-west-1.amazonaws.com");
  WriteConfig("[default]\naws_access_key_id=id\naws_secret_access_key=key");
  EXPECT_EQ(Chosen<AwsCredentials>().access_key, "id");
}

TEST_F(CredentialSourceTest, WebIdentityCanComeFromAProfile) {
  WriteConfig(
      "[default]\nrole_arn=role\nweb_identity_token_file=token\n"
      "role_session_name=me\nservices=s\n"
      "[services s]\nsts =\n  endpoint_url = http://127.0.0.1:1/");
  const auto identity = Chosen<WebIdentity>();
  EXPECT_EQ(identity.url, "http://127.0.0.1:1");
  EXPECT_EQ(identity.role_arn, "role");
  EXPECT_EQ(identity.session_name, "me");
  EXPECT_EQ(identity.token_file, "token");
  variables_["AWS_ENDPOINT_URL_STS"] = "127.0.0.1:1";
  EXPECT_THAT(Refusal(), HasSubstr("AWS_ENDPOINT_URL_STS"));
}

TEST_F(CredentialSourceTest, PlainHttpIsOnlyForLocalAgents) {
  std::string& uri = variables_["AWS_CONTAINER_CREDENTIALS_FULL_URI"];
  for (const char* good :
       {"http://localhost/a", "http://127.0.0.2:80", "http://[::1]:1/a",
        "http://169.254.170.23/v1/credentials", "http://[fd00:ec2::23]/a",
        "https://agent.invalid/a"}) {
    uri = good;
    EXPECT_TRUE(Load().ok()) << good;
  }
  for (const char* bad :
       {"http://agent.invalid/a", "http://127.0.0.1.invalid/", "http://",
        "http://localhost:1@agent.invalid/", "file:///a", "localhost"}) {
    uri = bad;
    EXPECT_THAT(Refusal(), HasSubstr("FULL_URI must be")) << bad;
  }
  uri = "http://localhost";
  variables_["AWS_CONTAINER_AUTHORIZATION_TOKEN"] = "a\r\nb: c";
  EXPECT_THAT(Refusal(), HasSubstr("control character"));
  variables_["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"] = ".invalid/a";
  EXPECT_THAT(Refusal(), HasSubstr("must start with a slash"));
}

TEST_F(CredentialSourceTest, AnUnsupportedSourceIsNamed) {
  WriteConfig("[default]\ncredential_process = helper");
  EXPECT_THAT(Refusal(), HasSubstr("credential_process is not supported"));
}

TEST_F(CredentialSourceTest, DevNullIsAnAbsentFile) {
  variables_["AWS_CONFIG_FILE"] = "/dev/null";
  variables_["AWS_SHARED_CREDENTIALS_FILE"] = "/dev/null";
  variables_["AWS_ACCESS_KEY_ID"] = "id";
  variables_["AWS_SECRET_ACCESS_KEY"] = "key";
  EXPECT_EQ(Chosen<AwsCredentials>().secret_key, "key");
}

TEST(CredentialReply, HoldsKeysAndTheirExpiry) {
  const AwsCredentials expected = {"id", "key", "a+b=", Day(2030, 1, 2)};
  EXPECT_EQ(ParseContainerReply({200, {}, R"({
      "AccessKeyId": "id", "SecretAccessKey": "key", "Token": "a+b=",
      "Expiration": "2030-01-02T01:00:00.000+01:00"})"})
                .value(),
            expected);
  EXPECT_EQ(ParseStsReply({200, {}, R"(
      <AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult>
        <Credentials>
          <SessionToken>a+b=</SessionToken>
          <SecretAccessKey>key</SecretAccessKey><AccessKeyId>id</AccessKeyId>
          <Expiration>2030-01-02T00:00:00Z</Expiration>
        </Credentials>
      </AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>)"})
                .value(),
            expected);
}

TEST(CredentialReply, UnusableOnesAreRefused) {
  const std::string keys = R"({"AccessKeyId": "id", "SecretAccessKey": "key",)";
  for (const std::string& body : std::vector<std::string>{
           "", "[1]", "<html/>", R"({"AccessKeyId": 1})", keys,
           keys + R"("Token": "a\nb"})", keys + R"("Expiration": "soon"})"}) {
    for (const auto parse : {ParseStsReply, ParseContainerReply}) {
      EXPECT_TRUE(absl::IsFailedPrecondition(parse({200, {}, body}).status()))
          << body;
    }
  }
}

TEST(CredentialReply, OnlyTransientErrorsAreRetried) {
  const auto status = [](int http_code, const std::string& name) {
    return ParseStsReply({http_code,
                          {},
                          "<ErrorResponse><Error><Code>" + name +
                              "</Code></Error></ErrorResponse>"})
        .status();
  };
  EXPECT_TRUE(absl::IsUnavailable(status(400, "Throttling")));
  EXPECT_TRUE(absl::IsUnavailable(status(400, "IDPCommunicationError")));
  EXPECT_TRUE(absl::IsUnavailable(status(503, "")));
  EXPECT_TRUE(absl::IsPermissionDenied(status(400, "ExpiredTokenException")));
  EXPECT_TRUE(absl::IsFailedPrecondition(status(404, "")));
}

// Issues the keys "1", "2", ..., each valid for an hour.
class CredentialCacheTest : public ::testing::Test {
 protected:
  std::string KeyAt(absl::Duration time) {
    now_ = absl::UnixEpoch() + time;
    const auto found = cache_.Get(now_);
    return found.ok() ? found->access_key : "error";
  }

  absl::Time now_;
  int fetches_ = 0;
  std::function<absl::Status()> before_fetch_ = absl::OkStatus;
  CredentialCache cache_{[this]() -> absl::StatusOr<AwsCredentials> {
    const std::string key = std::to_string(++fetches_);
    if (absl::Status status = before_fetch_(); !status.ok()) {
      return status;
    }
    return AwsCredentials{key, "secret", "", now_ + absl::Hours(1)};
  }};
};

TEST_F(CredentialCacheTest, RefreshesFiveMinutesBeforeExpiry) {
  EXPECT_EQ(KeyAt(absl::Minutes(0)), "1");
  EXPECT_EQ(KeyAt(absl::Minutes(54)), "1");
  EXPECT_EQ(KeyAt(absl::Minutes(55)), "2");
}

TEST_F(CredentialCacheTest, KeepsValidCredentialsDuringAnOutage) {
  KeyAt(absl::Minutes(0));
  before_fetch_ = [] { return absl::UnavailableError("down"); };
  EXPECT_EQ(KeyAt(absl::Minutes(56)), "1");
  EXPECT_EQ(KeyAt(absl::Minutes(56) + absl::Seconds(9)), "1");
  EXPECT_EQ(fetches_, 2);
  EXPECT_EQ(KeyAt(absl::Minutes(60)), "error");
  before_fetch_ = absl::OkStatus;
  EXPECT_EQ(KeyAt(absl::Minutes(60)), "4");
}

TEST_F(CredentialCacheTest, ManyRejectionsOfOneKeyCauseOneRefresh) {
  const AwsCredentials first = cache_.Get(now_).value();
  for (int i = 0; i < 3; ++i) {
    cache_.Reject(first);
    EXPECT_EQ(KeyAt(absl::Minutes(1)), "2");
  }
}

TEST_F(CredentialCacheTest, ASlowRefreshDoesNotBlockOtherThreads) {
  KeyAt(absl::Minutes(0));
  before_fetch_ = [this] {
    const auto other = [this] { return cache_.Get(now_); };
    EXPECT_EQ(std::async(std::launch::async, other).get()->access_key, "1");
    return absl::OkStatus();
  };
  EXPECT_EQ(KeyAt(absl::Minutes(56)), "2");
}

}  // namespace
}  // namespace paramo
