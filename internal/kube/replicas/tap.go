package replicas

import (
	"context"
	"errors"
	"net/url"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// A tapEvent is a line from one replica's tap stream, or the error that ended
// that stream.
type tapEvent struct {
	sourceReplica *replica
	line          *admin.TapStreamMessage
	err           error
}

// Tap merges the live request streams (/tap) of all current and future
// replicas. It calls the function emit for each line. It calls the function
// report whenever the number of replicas that are streaming changes. Both are
// called from the calling goroutine. Tap returns nil when ctx is canceled, and
// an error if emit fails or no replica accepts the stream.
func (tr *Tracker) Tap(ctx context.Context, filter url.Values, emit func(*admin.TapStreamMessage) error,
	report func(*admin.ReplicaSummary),
) error {
	var streams sync.WaitGroup
	defer streams.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	events := make(chan tapEvent)
	active := map[*replica]bool{}
	results := map[*replica]error{}
	var reported *admin.ReplicaSummary
	for refresh, changed := true, (<-chan struct{})(nil); ; {
		if refresh {
			tr.mu.Lock()
			for _, r := range tr.replicas {
				if r.portForward != nil && !active[r] {
					active[r] = true
					streams.Go(func() { tr.streamTap(ctx, r, filter, events) })
				}
			}
			coverage := tr.summarize(results)
			changed = tr.replicaChanged
			tr.mu.Unlock()
			switch {
			case reported == nil && len(results) < len(active): // Some streams are still opening.
			case reported == nil && coverage.IncludedPodCount == 0:
				return errors.New("cannot tap any replica: " + coverage.String())
			case reported == nil || reported.IncludedPodCount != coverage.IncludedPodCount ||
				reported.TotalPodCount != coverage.TotalPodCount:
				reported = coverage
				report(coverage)
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
			refresh = true
		case e := <-events:
			previous, known := results[e.sourceReplica]
			results[e.sourceReplica] = e.err
			refresh = !known || previous != nil || e.err != nil
			if e.line != nil {
				if err := emit(e.line); err != nil {
					return err
				}
			}
		}
	}
}

// streamTap sends a replica's requests to events. It reopens a broken stream
// until the replica is gone or ctx is canceled.
func (tr *Tracker) streamTap(ctx context.Context, r *replica, filter url.Values, events chan<- tapEvent) {
	send := func(e tapEvent) error {
		select {
		case events <- e:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	for {
		tr.mu.Lock()
		tunnel, removed := r.portForward, r.removed
		tr.mu.Unlock()
		err := errors.New("the connection was lost")
		if tunnel != nil {
			err = ReadTap(ctx, "http://"+tunnel.Address+"/tap?"+filter.Encode(), func(line *admin.TapStreamMessage) error {
				line.Pod = r.podName
				return send(tapEvent{sourceReplica: r, line: line})
			})
		}
		if send(tapEvent{sourceReplica: r, err: err}) != nil || removed || !sleep(ctx, time.Second) {
			return
		}
	}
}
