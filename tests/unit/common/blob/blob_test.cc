// These tests send no requests. snapshot_s3_test.py uses MinIO.
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>

#include <cerrno>
#include <fstream>
#include <thread>

#include "common/blob/directory_store.h"
#include "common/blob/s3_client.h"
#include "common/blob/s3_store.h"
#include "gtest/gtest.h"
#include "tests/unit/common/blob/scratch_directory.h"

namespace paramo {
namespace {

TEST(StoreUrl, IsNormalized) {
  EXPECT_EQ(NormalizeStoreUrl("S3://b//x/y/").value(), "s3://b/x/y");
  EXPECT_EQ(NormalizeStoreUrl("file:///a/./b/").value(), "/a/b");
  EXPECT_EQ(NormalizeStoreUrl("a").value(),
            std::filesystem::current_path() / "a");
}

TEST(StoreUrl, MistakesDoNotBecomeDirectories) {
  for (const char* url : {"", "s3://", "s3:/b", "s3://b/../c", "s3://k:s@b",
                          "s3://b/p?x=1", "gs://b", "file://a", "~/a", "a\n"}) {
    EXPECT_TRUE(absl::IsInvalidArgument(NormalizeStoreUrl(url).status()))
        << url;
  }
}

TEST(StoreUrl, S3ExpressIsRefusedByName) {
  const absl::Status status =
      NormalizeStoreUrl("s3://rows--usw2-az1--x-s3/a").status();
  EXPECT_TRUE(absl::IsInvalidArgument(status));
  EXPECT_NE(status.message().find("S3 Express"), absl::string_view::npos);
  EXPECT_TRUE(NormalizeStoreUrl("s3://rows/a--x-s3").ok());
}

TEST(DirectoryStore, FirstCommitWins) {
  const ScratchDirectory scratch;
  const auto store = MakeDirectoryStore(scratch.path);
  const auto late = store->Create("a/b").value();
  ASSERT_TRUE(late->Append("late").ok());
  EXPECT_TRUE(store->List("a").value().empty());
  ASSERT_TRUE(store->Put("a/b", "first").ok());
  EXPECT_TRUE(absl::IsAlreadyExists(late->Commit()));
  EXPECT_EQ(store->Get("a/b", 5).value(), "first");
}

TEST(DirectoryStore, OnlyAStoreThatIsAlreadySharedAdmitsOtherUsers) {
  namespace fs = std::filesystem;
  const ScratchDirectory scratch;
  const auto put = [&](const std::string& root, const std::string& key) {
    const mode_t before = ::umask(022);
    EXPECT_TRUE(
        MakeDirectoryStore(fs::path(scratch.path) / root)->Put(key, "").ok());
    ::umask(before);
  };
  const auto mode_of = [&](const std::string& path) {
    return fs::status(fs::path(scratch.path) / path).permissions();
  };
  put("new/models/m", "chunks/1/2");
  EXPECT_EQ(mode_of("new"), fs::perms{0750});
  EXPECT_EQ(mode_of("new/models/m"), fs::perms{0750});

  const fs::path made = fs::path(scratch.path) / "made";
  fs::create_directory(made);
  fs::permissions(made, fs::perms{0755});
  put("made", "pending/1");
  put("made", "chunks/1/2");
  EXPECT_EQ(mode_of("made/chunks"), fs::perms{0750});

  fs::permissions(made / "chunks", fs::perms{0755});
  put("made", "pins/1");
  EXPECT_EQ(mode_of("made/pins"), fs::perms{0755});
}

TEST(DirectoryStore, DiscardedWriterCannotCommit) {
  const ScratchDirectory scratch;
  const auto store = MakeDirectoryStore(scratch.path);
  const auto writer = store->Create("a/b").value();
  ASSERT_TRUE(store->DiscardUncommitted("a").ok());
  EXPECT_FALSE(writer->Commit().ok());
  EXPECT_TRUE(std::filesystem::is_empty(scratch.path));
}

// Makes a system call fail with `error` on this thread, until it ends.
bool FailSystemCall(uint32_t number, uint32_t error) {
  sock_filter steps[] = {BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0),
                         BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, number, 0, 1),
                         BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | error),
                         BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW)};
  const sock_fprog program = {4, steps};
  return prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0 &&
         prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program) == 0;
}

TEST(DirectoryStore, NeedsExclusiveRenamesOrHardLinks) {
  const ScratchDirectory scratch;
  const auto store = MakeDirectoryStore(scratch.path);
  std::thread([&] {
    ASSERT_TRUE(FailSystemCall(SYS_renameat2, EINVAL));
    EXPECT_TRUE(store->Put("a/nfs", "x").ok());
    ASSERT_TRUE(FailSystemCall(SYS_linkat, EPERM));
    const absl::Status status = store->Put("a/mounted", "x");
    EXPECT_TRUE(absl::IsFailedPrecondition(status));
    EXPECT_NE(status.message().find("FUSE"), std::string::npos);
  }).join();
  EXPECT_EQ(store->List("a").value().size(), 1u);
}

TEST(DirectoryStore, KeysCannotLeaveTheStore) {
  const ScratchDirectory scratch;
  const auto store = MakeDirectoryStore(scratch.path + "/store");
  for (const char* key : {"", "../a", "a/../../b", "a//b", "a/"}) {
    EXPECT_TRUE(absl::IsInvalidArgument(store->Put(key, "x"))) << key;
  }
}

TEST(S3Settings, VariablesOverrideFiles) {
  const ScratchDirectory home;
  std::filesystem::create_directory(home.path + "/.aws");
  std::ofstream(home.path + "/.aws/credentials")
      << "\xef\xbb\xbf[ml]\r\n  AWS_ACCESS_KEY_ID=id\r\n; comment\r\n"
         "  aws_secret_access_key = a=b#c \r\n  aws_session_token: token\r\n"
         "[default]\r\naws_access_key_id = other";
  std::ofstream(home.path + "/.aws/config")
      << "[profile  ml] # comment\nsts =\n  region = nested\n"
         "region = eu-west-1\nservices = local\n"
         "[services local]\ns3 =\n  endpoint_url = http://127.0.0.1:1/\n";
  std::map<std::string, std::string> variables = {{"HOME", home.path},
                                                  {"AWS_PROFILE", "ml"}};
  const auto variable = [&](const char* name) { return variables[name]; };
  S3Settings settings = LoadS3Settings(variable).value();
  EXPECT_EQ(std::get<AwsCredentials>(settings.credentials),
            (AwsCredentials{"id", "a=b#c", "token"}));
  EXPECT_EQ(settings.region, "eu-west-1");
  EXPECT_EQ(settings.endpoint, "http://127.0.0.1:1");

  variables["AWS_ACCESS_KEY_ID"] = "id2\n";
  variables["AWS_SECRET_ACCESS_KEY"] = "secret";
  settings = LoadS3Settings(variable).value();
  EXPECT_EQ(std::get<AwsCredentials>(settings.credentials),
            (AwsCredentials{"id2", "secret", ""}));

  variables["AWS_ENDPOINT_URL"] = "127.0.0.1:1";
  EXPECT_TRUE(absl::IsInvalidArgument(LoadS3Settings(variable).status()));
}

TEST(S3RequestUrl, IsCanonical) {
  const S3Request request = {"GET", "a=1/b c", {{"z", "x/"}, {"uploads", ""}}};
  EXPECT_EQ(S3RequestUrl({}, "b", request),
            "https://b.s3.us-east-1.amazonaws.com/a%3D1/b%20c?uploads=&z=x%2F");
  EXPECT_EQ(S3RequestUrl({}, "b.c", {"GET", "k"}),
            "https://s3.us-east-1.amazonaws.com/b.c/k");
}

TEST(S3Listing, IncompleteResponseIsAnError) {
  std::vector<BlobInfo> blobs;
  for (const char* xml : {"", "<html/>", "<ListBucketResult><Contents>",
                          "<ListBucketResult><IsTruncated>true</IsTruncated>"
                          "</ListBucketResult>"}) {
    EXPECT_FALSE(ParseS3Listing(xml, "", blobs).ok()) << xml;
  }
}

}  // namespace
}  // namespace paramo
