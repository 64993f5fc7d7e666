package replicas

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

const (
	// podRelistInterval is how often pods are listed if they cannot be watched.
	podRelistInterval = 2 * time.Second
	// podWatchDuration limits how long one watch runs. The list that follows
	// each watch removes any pod that was deleted between the previous list and
	// the start of the watch.
	podWatchDuration = time.Minute
)

// trackPods keeps the set in sync with the cluster until ctx is canceled,
// starting from the given pods.
func (tr *Tracker) trackPods(ctx context.Context, pods []Pod) {
	for mayWatch := true; ctx.Err() == nil; {
		next := time.Now().Add(podRelistInterval)
		if mayWatch {
			mayWatch = !kubectl.IsForbidden(tr.watchPods(ctx, pods))
		}
		if !sleep(ctx, time.Until(next)) {
			return
		}
		var err error
		for {
			pods, err = ListPods(ctx, tr.kubectl, tr.namespace, tr.gateway)
			tr.mu.Lock()
			tr.podListErr = err
			tr.mu.Unlock()
			if err == nil {
				break
			}
			if !sleep(ctx, podRelistInterval) {
				return
			}
		}
		tr.updateReplicas(ctx, pods)
	}
}

// watchPods applies pod events to the set as they arrive. Polling would be too
// slow, because a new pod receives traffic about a second after it starts.
func (tr *Tracker) watchPods(ctx context.Context, pods []Pod) error {
	limited, cancel := context.WithTimeout(ctx, podWatchDuration)
	defer cancel()
	var pending []byte
	return tr.kubectl.Stream(limited, func(line string) {
		// An event is one line, or indented JSON whose last line is "}".
		pending = append(pending, line...)
		if strings.HasPrefix(line, " ") || !strings.HasSuffix(line, "}") {
			return
		}
		var event struct {
			Type   string `json:"type"`
			Object Pod    `json:"object"`
		}
		err := json.Unmarshal(pending, &event)
		pending = nil
		if err != nil || event.Object.Name() == "" {
			cancel() // Fall back to a list.
			return
		}
		pods = slices.DeleteFunc(pods, func(p Pod) bool { return p.Name() == event.Object.Name() })
		if event.Type != "DELETED" && !event.Object.Finished() {
			pods = append(pods, event.Object)
		}
		tr.updateReplicas(ctx, pods)
	}, "get", "pods", "-n", tr.namespace, "-l", GatewayLabel+"="+tr.gateway, "--watch", "--output-watch-events",
		"-o", "json")
}
