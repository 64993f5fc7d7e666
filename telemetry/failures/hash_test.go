package failures

import "testing"

func TestHashReasonIgnoresVariableParts(t *testing.T) {
	same := [][2]string{
		{"gave up after 12s", "gave up after 7s"}, {`issuer "a"`, `issuer "b\"c"`},
		{"10.1.2.3:80: no route", "10.1.2.44:8080: no route"},
	}
	for _, s := range same {
		if HashReason(s[0]) != HashReason(s[1]) {
			t.Errorf("HashReason differs for %q, want the same hash", s)
		}
	}
	if HashReason("Jwt is expired") == HashReason("Jwt issuer is not configured") {
		t.Error("HashReason is the same for two different reasons")
	}
}
