// Package accesslog writes one access log entry per request or connection,
// using the format and filters configured over xDS
// (envoy.config.accesslog.v3.AccessLog).
//
//	out := accesslog.Outputs{Files: accesslog.NewFiles(…), Services: accesslog.NewServices(…)} // one per process
//	logs, unsupported := accesslog.Compile(cfg, out, format.Options{…}) // one per HCM, tcp_proxy or listener
//	logs.Log(&record)
//
// [Logs.Log] never blocks on a disk or a pipe. Each file has a bounded buffer
// and a goroutine that flushes it once per second, and earlier if it holds more
// than 64 KiB or is half full. Lines that do not fit in the buffer are dropped
// and counted.
//
// Log services do not block either. The supported services are gRPC ALS
// (http_grpc and tcp_grpc) and OpenTelemetry collectors (open_telemetry, over
// gRPC or HTTP), and they are reached through the proxy's own clusters. A
// service that restarts receives the entries that were logged in the meantime.
// Entries that do not fit in the service's queue or wait longer than five
// minutes are dropped and counted, because an unbounded backlog would itself
// cause an outage.
//
// [Compile] returns a description of each unsupported setting. An unsupported
// filter matches every record, because an extra line is better than a line
// missing from an audit trail. Loggers of other types are reported and write
// nothing.
package accesslog
