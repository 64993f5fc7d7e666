// Package xdsclient maintains one delta ADS stream to a control plane (istiod)
// and caches the resources received on it.
//
// The package has two parts. A state machine without I/O (state_machine.go,
// subscription.go and response_processing.go) tracks the subscriptions, the
// accepted resources and the next requests to send; the files in testdata walk
// through its behavior. A thin layer around it (client.go and dial.go)
// connects, receives, calls the [Handler] and sends. The package does not
// interpret resources. The Handler validates them.
//
// # Guarantees to the handler
//
//   - Apply is called from one goroutine, for one response at a time, and only
//     if the response contains something new: resources whose bytes differ from
//     the accepted version, removed names, or the first response of a type. The
//     first response may be empty, which confirms that there are no resources
//     of that type. istiod often resends unchanged resources; the client
//     recognizes them by their bytes and does not pass them on.
//   - If Apply rejects a resource, its last good version stays active and in
//     the cache. The rejected version is kept for the error_state of a config
//     dump, and the NACK names each rejected resource and field. The valid
//     resources of the same response become active. Delta xDS has no
//     per-resource NACK, so the NACK only informs operators, and istiod does
//     not resend anything.
//   - A handler that can apply a resource in part implements [PartialHandler].
//     Such a resource is treated as accepted, but every response of its type
//     gets a NACK that names the unapplied part, until that part is applied.
//   - Every response that belongs to a subscription, even an empty one, is
//     acknowledged with its own nonce as soon as Apply returns. Otherwise
//     "istioctl proxy-status" would show STALE.
//   - Names that are subscribed from within Apply are requested directly after
//     the ACK of the current response, in one request per type. This is how EDS
//     follows CDS. Names that are subscribed from other goroutines are
//     requested immediately, or after a running Apply has returned.
//   - Subscribing to a name always produces a response for it, even if the name
//     was just unsubscribed and the server has not been notified yet. For an
//     unknown EDS name, istiod sends an empty ClusterLoadAssignment.
//   - An unsubscribed resource is removed from the cache immediately and
//     without an [Update], because the handler already knows about it.
//   - An unchanged resource is not delivered again, even if a resource that
//     refers to it changes. For example, the handler must keep the endpoints of
//     a cluster that changes. [Client.Get] returns the accepted version.
//   - After a reconnect, the client sends the versions that it has cached
//     (initial_resource_versions) and receives the changes and removals that it
//     missed. The cached resources stay active in the meantime.
//
// # Push order
//
// istiod pushes CDS, EDS, LDS, RDS, SDS, ECDS and then the workload types. On a
// new stream the client sends all its requests together, in the same order. A
// change to clusters and listeners therefore arrives as two Updates, and the
// endpoints of a new cluster arrive in a third one after they have been
// requested.
//
// The handler is responsible for warming, that is, for holding back a cluster
// until its endpoints arrive and a listener until its secrets arrive.
// [Update.First] and [TypeStats.Received] report which types have arrived.
// There is no time limit on this wait, which matches Envoy with
// initial_fetch_timeout 0, as Istio configures it.
//
// # Behavior of istiod that the client handles
//
//   - Resource versions are empty, except for workloads.
//   - An unknown EDS name yields an empty assignment instead of a removal.
//   - ECDS resources are never removed.
//   - Unsubscribing gets no response.
//   - LDS always contains the full set of listeners, with computed removals.
//   - A spontaneous request must change the subscription and an ACK must not,
//     so the two are always sent separately.
//   - A request without names would subscribe to all resources, so a type
//     without subscribed names is not requested.
//   - Connections are recycled about every 30 minutes, and new ones are rate
//     limited (RESOURCE_EXHAUSTED), so the client reconnects with jittered
//     backoff.
//
// # Limits
//
// A received message may have up to 2 GiB, which is protobuf's limit, because
// istiod is trusted. Resource TTLs, dynamic parameters (resource_name) and
// on-demand glob collections (xdstp) are not supported. A resource that uses a
// TTL or dynamic parameters is rejected by name.
package xdsclient
