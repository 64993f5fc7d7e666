package accesslog

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math"
	"sync"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/telemetry/delivery"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/telemetry/httpservice"
)

// A Dialer opens a connection to a log service. The caller reads and writes
// plaintext; the Dialer applies the transport that the cluster requires, such
// as TLS or HBONE.
type Dialer = httpservice.Dialer

// ServiceOptions configures [NewServices].
type ServiceOptions struct {
	// Dial returns a Dialer for the cluster with the given name. If it returns
	// an error, the logger that uses the cluster is disabled and reported. If
	// Dial is nil, no log service can be used.
	Dial func(cluster string) (Dialer, error)
	// Node identifies this proxy to the log services.
	Node *corev3.Node
	// Buffer is the maximum size in bytes of the entries that are queued for or
	// being sent to one service. The default is 4 MiB, as for a file, which
	// holds several seconds of a busy proxy's log.
	Buffer int
	// Timeout is how long a service may take to accept one batch. The default
	// is 5 seconds. A batch that times out is sent again with a longer timeout.
	Timeout time.Duration
	// Keep is how long entries are retried while a service does not accept
	// them. The default is [delivery.Keep], 5 minutes.
	Keep time.Duration
	// Idle is how long the connection to a service stays open while there are
	// no entries to send. The default is 5 minutes.
	Idle time.Duration
	// Log receives messages about failed deliveries and lost entries. If it is
	// nil, nothing is logged.
	Log *slog.Logger
}

// Services manages a process's connections to remote log services, namely gRPC
// access log services and OpenTelemetry collectors. All listeners with the same
// service configuration share one connection. Its methods are safe for
// concurrent use.
type Services struct {
	opts           ServiceOptions
	deliveryCounts delivery.Counts

	mu     sync.Mutex
	queues map[string]*entryQueue
	closed bool
}

// ServiceCounts holds the number of entries by delivery outcome, summed over
// all log services since [NewServices] was called.
type ServiceCounts struct {
	Sent    uint64 // delivered to a service
	Dropped uint64 // never sent because the queue was full
	Failed  uint64 // sent but not accepted
	// Rejected is the part of Failed that a collector rejected from batches
	// that it otherwise accepted.
	Rejected uint64
}

// NewServices returns an empty set of log services.
func NewServices(o ServiceOptions) *Services {
	if o.Buffer <= 0 {
		o.Buffer = 4 << 20
	}
	if o.Idle <= 0 {
		o.Idle = 5 * time.Minute
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	return &Services{opts: o, queues: map[string]*entryQueue{}}
}

// Counts returns the current delivery counters, for export as metrics.
func (s *Services) Counts() ServiceCounts {
	c := &s.deliveryCounts
	return ServiceCounts{c.Sent.Load(), c.Dropped.Load(), c.Failed.Load(), c.Rejected.Load()}
}

// Close sends the queued entries, and abandons any that remain when ctx is
// done. Entries that are logged after Close are dropped and counted.
func (s *Services) Close(ctx context.Context) {
	s.mu.Lock()
	s.closed = true
	all := s.queues
	s.queues = map[string]*entryQueue{}
	s.mu.Unlock()
	var wg sync.WaitGroup
	for _, svc := range all {
		wg.Go(func() { svc.Stop(ctx) })
	}
	wg.Wait()
}

// ensureQueue returns the queue of log entries for the remote log service with
// the given configuration. If there is none yet, it calls the function create.
// It returns an error if s is closed.
func (s *Services) ensureQueue(config proto.Message, create func() *entryQueue) (*entryQueue, error) {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(config)
	if err != nil {
		return nil, err
	}
	key := string(config.ProtoReflect().Descriptor().FullName()) + "\x00" + string(b)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, errors.New("log services are closed")
	}
	if s.queues[key] == nil {
		s.queues[key] = create()
	}
	return s.queues[key], nil
}

// clientOptions returns the options for creating a client for a log service. s
// may be nil.
func (s *Services) clientOptions(o format.Options) httpservice.Options {
	if s == nil { // log services are not available
		return httpservice.Options{}
	}
	return httpservice.Options{Dial: s.opts.Dial, Format: o, Timeout: s.opts.Timeout}
}

const (
	defaultFlushInterval = time.Second // Envoy's default buffer_flush_interval
	defaultBatchBytes    = 16 << 10    // Envoy's default buffer_size_bytes
	// maxMessageBytes limits the size of one message to a log service. It is a
	// quarter of the default limit of gRPC servers.
	maxMessageBytes = 1 << 20
)

// An entryQueue buffers the entries for one log service.
type entryQueue = delivery.Queue[proto.Message]

// newQueue creates the queue for a log service. cluster identifies the service
// in log messages.
func (s *Services) newQueue(cluster string, timeout time.Duration, flush *durationpb.Duration,
	size *wrapperspb.UInt32Value,
	send func(context.Context, []proto.Message) error, close func(),
) *entryQueue {
	batch := defaultBatchBytes
	if size != nil { // 0 sends each entry immediately
		batch = int(size.GetValue())
	}
	return delivery.NewQueue(delivery.QueueOptions[proto.Message]{
		Send:    send,
		Close:   close,
		Size:    proto.Size,
		Buffer:  delivery.Load{Items: math.MaxInt, Bytes: s.opts.Buffer},
		Batch:   delivery.Load{Items: math.MaxInt, Bytes: batch},
		Message: delivery.Load{Items: math.MaxInt, Bytes: maxMessageBytes},
		Flush:   cmp.Or(max(flush.AsDuration(), 0), defaultFlushInterval),
		Idle:    s.opts.Idle,
		Timeout: timeout,
		Keep:    s.opts.Keep,
		Counts:  &s.deliveryCounts,
		Losses: delivery.LossLogger{
			Log:   s.opts.Log.With("service", cmp.Or(istioname.ClusterHost(cluster), cluster)),
			What:  "log entries",
			Where: "the log service",
		},
	})
}
