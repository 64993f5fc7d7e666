package meter

import (
	"errors"
	"testing"
)

func TestDeclaredLengthsMustFit(t *testing.T) {
	const (
		huge   = "\xff\xff\xff\xff\x0f"
		offset = "\x41\x00\x0b"
	)
	for _, c := range []struct {
		name string
		id   byte
		body string
		want error
	}{
		{"globals", sectionGlobal, "\x02\x7f\x01" + offset + "\x7d\x00\x43\x0b\x0b\x0b\x0b\x0b", nil},
		{"typed references", sectionGlobal, "\x02\x64\x70\x00\xd2\x00\x0b\x63\x80\x01\x01\xd0\x80\x01\x0b", nil},
		{"number of globals", sectionGlobal, huge, errTruncated},
		{"export", sectionExport, "\x01\x01f\x00\x00", nil},
		{"number of exports", sectionExport, huge, errTruncated},
		{"name of an export", sectionExport, "\x01" + huge, errTruncated},
		{"active elements", sectionElement, "\x02\x00" + offset + "\x01\x00\x02\x00" + offset + "\x00\x01\x00", nil},
		{"declared elements", sectionElement, "\x02\x03\x00\x01\x00\x07\x70\x02\xd2\x00\x0b\xd0\x70\x0b", nil},
		{"typed elements", sectionElement, "\x01\x05\x64\x70\x01\xd2\x00\x0b", nil},
		{"number of typed elements", sectionElement, "\x01\x05\x63\x00" + huge, errTruncated},
		{"number of element segments", sectionElement, huge, errTruncated},
		{"number of elements", sectionElement, "\x01\x00" + offset + huge, errTruncated},
		{"number of expressions", sectionElement, "\x01\x05\x70" + huge, errTruncated},
		{"data", sectionData, "\x03\x00" + offset + "\x01a\x01\x01b\x02\x00" + offset + "\x01c", nil},
		{"number of data segments", sectionData, huge, errTruncated},
		{"length of data", sectionData, "\x01\x01" + huge, errTruncated},
	} {
		var m moduleInfo
		if _, err := m.rewriteSection(c.id, []byte(c.body)); !errors.Is(err, c.want) {
			t.Errorf("%s: got the error %v, want %v", c.name, err, c.want)
		}
	}
}
