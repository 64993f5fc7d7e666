package mesh

import "testing"

func TestIsLikelyTCP(t *testing.T) {
	for _, c := range []struct {
		number uint16
		name   string
		want   bool
	}{
		{9092, "", true},
		{9092, "broker", true},
		{15432, "postgres", true},
		{9092, "metrics", false},
		{9092, "kafka-exporter", false},
		{9187, "postgres-admin", false},
	} {
		if got := IsLikelyTCP(c.number, c.name); got != c.want {
			t.Errorf("IsLikelyTCP(%d, %q) = %v, want %v", c.number, c.name, got, c.want)
		}
	}
}
