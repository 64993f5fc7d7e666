package cluster

import "testing"

// TestRetryAvoidsExcludedPriorities verifies that the priority levels that a
// retry wants to avoid get no traffic as long as another level has capacity.
func TestRetryAvoidsExcludedPriorities(t *testing.T) {
	hosts := balancer{hosts: []*Host{{}}}
	s := &snapshot{
		priorityLevels: []lbPriorityLevel{
			{balancer: hosts, healthyHostCount: 1, hostCount: 1},
			{balancer: hosts, healthyHostCount: 1, hostCount: 1}, {hostCount: 1},
		},
	}
	computePriorityLevelHealth(s.priorityLevels, 0)
	for _, c := range []struct {
		skip uint16
		want int
	}{{0, 0}, {1 << 0, 1}, {1 << 1, 0}, {1<<0 | 1<<1, 0}, {1 << 2, 0}} {
		for _, draw := range []float64{0, 0.5, 0.99} {
			if got := s.choosePriority(draw, c.skip); got != &s.priorityLevels[c.want] {
				t.Errorf("choosePriority() without %b chose another level, want priority %d", c.skip, c.want)
			}
		}
	}
}
