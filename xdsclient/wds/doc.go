// Package wds stores the mesh's workloads, indexed by address and by UID, so
// that a proxy can look up the metadata of its peers.
//
// istiod sends each workload as an istio.workload.Workload message on the delta
// ADS stream. [Decode] reads the wire form of that message directly. It stores
// the few fields that peer metadata needs in a [Workload] and skips the rest.
//
// The package deliberately has no generated Go type for the message. Such a
// type would be registered under Istio's full message name, and the protobuf
// registry allows each name only once per process. A binary that also links
// Istio's own type, as the end-to-end tests do, would panic at startup.
//
// Decode reads the following fields (proto3, package istio.workload):
//
//	message Workload {
//	  string name = 1;
//	  string namespace = 2;
//	  repeated bytes addresses = 3;    // 4 or 16 bytes each
//	  string network = 4;
//	  string trust_domain = 6;
//	  string service_account = 7;
//	  string node = 9;
//	  string canonical_name = 10;
//	  string canonical_revision = 11;
//	  WorkloadType workload_type = 12; // DEPLOYMENT 0, CRONJOB 1, POD 2, JOB 3
//	  string workload_name = 13;
//	  WorkloadStatus status = 17;      // HEALTHY 0, UNHEALTHY 1
//	  string cluster_id = 18;
//	  string uid = 20;
//	  Locality locality = 24;          // region = 1, zone = 2, subzone = 3
//	  NetworkMode network_mode = 25;   // STANDARD 0, HOST_NETWORK 1
//	}
//
// A [Table] is updated by one xDS stream and read by every request without
// locking. [Table.Apply] implements the workload part of an xdsclient.Handler.
package wds
