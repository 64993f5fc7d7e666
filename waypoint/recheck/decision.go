package recheck

import (
	"cmp"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// An Action specifies whether an open request or connection is kept, drained or
// denied after a configuration push. A greater value is more severe.
type Action uint8

const (
	// Keep means that the push does not affect the request or connection.
	Keep Action = iota
	// Drain means that the new configuration might not admit the request or
	// connection. It may continue for the drain time.
	Drain
	// Deny means that a policy denies the request or connection.
	Deny
)

// A Decision is the outcome of checking an open request or connection against a
// new configuration. The zero value is [Keep].
type Decision struct {
	Action Action
	// PolicyDenial describes the policy's decision. It is set only for [Deny].
	PolicyDenial *filter.Denial
}

// Stricter returns the more severe of two results, or d if they are equally
// severe.
func (d Decision) Stricter(other Decision) Decision {
	if other.Action > d.Action {
		return other
	}
	return d
}

// DefaultDrainTime is the default of Istio's ProxyConfig.drainDuration, after
// which Envoy closes the connections of a replaced filter chain.
const DefaultDrainTime = 45 * time.Second

// DrainSettingName is the name of the setting that controls the drain time. The
// failure log mentions it when a request is ended because its drain time
// expired.
const DrainSettingName = "drainDuration"

// A DrainTimer closes a request or connection when the drain time is over. The
// zero value is stopped. It is not safe for concurrent use.
type DrainTimer struct{ timer *time.Timer }

// Start calls f in its own goroutine after drainTime, or after
// [DefaultDrainTime] if drainTime is zero. It does nothing if the timer is
// already started, so later pushes do not extend the drain.
func (t *DrainTimer) Start(drainTime time.Duration, f func()) {
	if t.timer == nil {
		t.timer = time.AfterFunc(cmp.Or(drainTime, DefaultDrainTime), f)
	}
}

// Stop cancels the drain, for example because a push reverted the change.
func (t *DrainTimer) Stop() {
	if t.timer != nil {
		t.timer.Stop()
		t.timer = nil
	}
}
