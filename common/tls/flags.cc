#include "common/tls/flags.h"

#include "common/base/status.h"
#include "common/tls/credentials.h"

namespace paramo::tls {

Setting& DeclareDirectory(Config& config, CredentialsPtr& credentials) {
  // The check owns the text that the setting writes.
  const auto directory = std::make_shared<std::string>();
  config.Check([directory, &credentials]() -> absl::Status {
    PARAMO_ASSIGN_OR_RETURN(credentials, Credentials::Open(*directory));
    return absl::OkStatus();
  });
  return config
      .Text("tls-dir", *directory,
            "use mutual TLS with its ca.crt, tls.crt and tls.key")
      .Unit("DIR");
}

}  // namespace paramo::tls
