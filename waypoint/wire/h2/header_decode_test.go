package h2

import "testing"

func TestValidAuthorityCharacters(t *testing.T) {
	var got []byte
	for c := range 256 {
		if validAuthority(string([]byte{'a', byte(c)})) {
			got = append(got, byte(c))
		}
	}
	const want = "!$%&'()*+,-.0123456789:;=ABCDEFGHIJKLMNOPQRSTUVWXYZ[]_abcdefghijklmnopqrstuvwxyz~"
	if string(got) != want {
		t.Errorf("valid characters = %q, want %q", got, want)
	}
}
