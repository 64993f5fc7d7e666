package jwtsim

import (
	"encoding/binary"
	"path/filepath"
	"testing"
	"unicode/utf16"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestReadAcceptsPastedTokens verifies that ReadToken accepts a token as users
// copy and save it: with its header name, in quotes, and in the encodings that
// editors use.
func TestReadAcceptsPastedTokens(t *testing.T) {
	const plain = "eyJhbGciOiJub25lIn0.eyJpc3MiOiJhIn0." // {"iss":"a"}
	utf16le := []byte("\xff\xfe")
	for _, unit := range utf16.Encode([]rune("Bearer " + plain + "\r\n")) {
		utf16le = binary.LittleEndian.AppendUint16(utf16le, unit)
	}
	for _, text := range []string{
		plain, `"` + plain + `"`, "Bearer " + plain, "bearer  " + plain, "Authorization: Bearer " + plain,
		`"Bearer ` + plain + `"`, "\ufeff" + plain + "\n", "\ufeffBearer " + plain, string(utf16le),
	} {
		file := filepath.Join(t.TempDir(), "token")
		testutil.WriteFile(t, file, text)
		for _, from := range []string{text, file} {
			if from == string(utf16le) {
				continue // a shell cannot pass UTF-16
			}
			got, err := ReadToken(from)
			if err != nil {
				t.Errorf("ReadToken(%q): %v", from, err)
				continue
			}
			if got.DecodeErr != nil {
				t.Errorf("ReadToken(%q): DecodeErr = %v, want nil", from, got.DecodeErr)
			}
			if got.Claims["iss"] != "a" {
				t.Errorf(`ReadToken(%q): issuer = %v, want "a"`, from, got.Claims["iss"])
			}
		}
	}
}
