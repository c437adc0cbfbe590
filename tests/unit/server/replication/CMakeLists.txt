paramo_test(server_replication
  SOURCES message_test.cc replica_commit_test.cc replica_history_test.cc
          replica_loss_test.cc replica_progress_test.cc
          replica_limit_test.cc replica_resend_test.cc replica_evidence_test.cc
          replica_membership_test.cc replica_takeover_test.cc
  DEPS paramo::server_replication
  LABELS unit core)
