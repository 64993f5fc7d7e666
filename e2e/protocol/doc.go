// Package protocol tests the waypoint against protocol violations and abusive
// peers. It runs every h2spec case on the HBONE port and on HTTP/2 inside a
// tunnel, and it tests HTTP/1.1 request smuggling and floods that are cheap to
// send. The tests use real sockets. The waypoint runs as it does in a cluster,
// with the configuration that a real istiod sends (package
// e2e/internal/testmesh) and a pod behind HBONE. Well-behaved clients and pods
// are as strict as ztunnel (package internal/testutil/hbonepeer).
//
//   - h2spec: h2spec_test.go lists the exceptions with their reasons. An
//     exception that is no longer needed fails the test.
//   - Smuggling: testdata/smuggling.txt holds the bytes to send and the
//     requests that the pod received through gowaypoint and through a real
//     Envoy 1.40 (build tag envoy). A forwarded request must be unambiguous,
//     and gowaypoint must not forward more requests than Envoy does.
//   - Abuse: a flooding client is disconnected with the right GOAWAY after a
//     bounded number of frames, and other clients are not affected.
//   - Heavy traffic: large headers, bursts and canceled requests of ordinary
//     clients pass at the chart's default resources (heavy_traffic_test.go).
//   - Fairness: ten large streams, stalled or flowing, do not block other
//     streams on the same connection (tunnel_fairness_test.go).
//   - Session close: a TCP session or a WebSocket closes right after its last
//     byte (session_close_test.go; -full runs 50 sessions of 100 MB).
//   - Memory: a connection, an idle tunnel and a request use no more memory
//     than docs/concepts/memory.md states (memory_footprint_test.go). A process
//     limited to 120 MiB carries 9,900 tunnels, 24 large bodies, slow peers and
//     a thousand incomplete requests concurrently (memory_limit_test.go).
//     These tests have the build tag alone.
//
// # Tests of the limits
//
// This list names the tests of each limit in docs/reference/limits.md. They are in this
// package unless another is named.
//
//   - Headers and trailers. Heavy traffic: TestManyLargeHeadersPass. Exceeding the
//     limit: TestHugeHeaderLists, TestHugeTrailers, TestEndlessHeadersAreRejected,
//     TestLargeHeadersStayWithinMemoryLimit; TestResponseHeaderLimits in waypoint.
//   - Readings of a path, in authz and pathnorm. Heavy traffic: TestLimitsOfReadings.
//     Exceeding the limit: the same, TestPathBeyondLimitMatchesOnlyDenials.
//   - Informational responses. Heavy traffic: TestProgressResponsesPass. Exceeding the
//     limit: the same.
//   - Buffered bodies, in waypoint. Heavy traffic: TestHeldMemoryFollowsTheUploads,
//     TestOneZstdRequestFitsInIdleProxy. Exceeding the limit:
//     TestOneClientCannotUseAllHeldMemory.
//   - Bodies kept for retries. Heavy traffic: TestConcurrentUploadsAreRetried.
//     Exceeding the limit: TestUploadsLeaveOtherClientsTheirRetries.
//   - HTTP/2 floods and resets. Heavy traffic: TestPingsWithTrafficPass,
//     TestExpiringDeadlinesPass. Exceeding the limit: TestFloods,
//     TestEarlyResetsStayWithinZtunnelLimit; waypoint/wire/h2/testdata/abuse.txt.
//   - Connections and concurrent requests. Heavy traffic: TestConnectionBurstPasses,
//     TestManyConcurrentRequestsPass, TestBurstOfLongPolls, TestMemoryFootprint.
//     Exceeding the limit: TestOverloadStaysWithinMemoryLimit,
//     TestIncompleteRequestsUseBoundedMemory, TestSilentConnectionsTimeOut;
//     TestFileDescriptorExhaustion in e2e/faults; TestPendingConnFloodEvictsOnlyFlooder
//     in hbone.
//   - Dynamic DNS names and idle upstream connections, in cluster. Heavy traffic:
//     TestIdlePerSNIOrPerClientConnectionsAreLimited. Exceeding the limit: the same,
//     TestDNSCacheFullOfBogusNamesStillAdmitsRealOnes,
//     TestPendingLookupsAreSharedAndLimited.
//   - Stalled streams. Heavy traffic: TestDownloadsDoNotBlockOtherTunnels,
//     TestUnreadUploadsDoNotBlockOtherTunnels. Exceeding the limit: the same;
//     waypoint/wire/h2/sendwindow_test.go.
//   - Lua, in filters/lua. Heavy traffic: TestDemandingScriptsPass,
//     TestConcurrentBase64OfLargeBodies, TestSlowCallsQueueUnlessScriptRunsAway,
//     TestAsyncCallsToSlowService. Exceeding the limit:
//     TestScriptRecoversFromExceededLimit, TestRequestsFlowWhileScriptRunsAway,
//     TestMemoryLeakResetsLuaState.
//   - Wasm, in filters/wasm. Heavy traffic: TestHeavyCallbacksPassAndRecover,
//     TestLargeModuleLoadsAfterOversizedOne, TestStartupWithinMemoryLimit. Exceeding
//     the limit: the same, TestFullSharedDataRecovers, TestCallsInFlightRecover,
//     TestStartupIsRetried.
//   - Rate limit buckets, in filters/callerlimit. Heavy traffic:
//     TestFirstRequestOfVerifiedUserIsAllowed. Exceeding the limit:
//     TestFullTableIsReportedAsOverload.
//   - Label sets, in telemetry/metrics. Heavy traffic: TestSeriesBeyondLimitOverflow.
//     Exceeding the limit: the same, TestIdleSeriesExpire.
//   - Token cache, in authz/x/jwtverify. Heavy traffic: TestTokenCacheSizeLimit.
//     Exceeding the limit: the same.
package protocol
