package rollout

import "testing"

func TestImageFlagMustNameDefaultImage(t *testing.T) {
	for _, c := range []struct {
		flag, defaultImage string
		accepted           bool
	}{
		{"a/ours:v1.1", "a/ours:v1.1", true},
		{"a/ours:v1.1", "mirror/a/ours:v1.1", true},
		{"a/ours:v1.1", "a/ours:v1.1@sha256:12", true},
		{"a/ours@sha256:12", "a/ours@sha256:12", true},
		{"a/ours", "a/ours:latest", true},
		{"a/ours:v1.1", "a/ours:v1.10", false},
		{"a/ours:v1.1", "a/ours:v1.1-rc1", false},
		{"a/ours", "a/ours:v1.1", false},
		{"a/ours", "a/ours-debug", false},
		{"a/ours:v1.1@sha256:12", "a/ours:v1.1@sha256:34", false},
	} {
		sn := &Snapshot{readDefaultImage: func() (string, string) { return c.defaultImage, "a ConfigMap" }}
		_, err := sn.resolveImage(&DedicatedWaypointOptions{Image: c.flag})
		if (err == nil) != c.accepted {
			t.Errorf("--image %s with the default %s: error = %v, want accepted = %t", c.flag, c.defaultImage, err, c.accepted)
		}
	}
}
