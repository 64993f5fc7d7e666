package redact

// A positionSet has a bit for each byte of a message.
type positionSet [maxMessageBytes/64 + 1]uint64

func (s *positionSet) add(i int)      { s[i/64] |= 1 << (i % 64) }
func (s *positionSet) has(i int) bool { return s[i/64]&(1<<(i%64)) != 0 }

// A messageIndex finds all occurrences of a word at once, in a few steps for each of the
// word's bytes. A request can have 10,000 words, so searching for each would take too long.
// This is the shift-and algorithm, with the roles of text and pattern swapped.
type messageIndex struct {
	// byByte holds the positions of each byte value, as the first width elements of a
	// positionSet.
	byByte []uint64
	width  int
	// starts and ends hold the positions that no letter or digit precedes or follows.
	starts, ends positionSet
}

func newMessageIndex(text string) messageIndex {
	x := messageIndex{width: len(text)/64 + 1}
	x.byByte = make([]uint64, 256*x.width)
	for i := range len(text) {
		x.positionsOf(text[i])[i/64] |= 1 << (i % 64)
		if i == 0 || !isAlphanumeric(text[i-1]) {
			x.starts.add(i)
		}
		if i == len(text)-1 || !isAlphanumeric(text[i+1]) {
			x.ends.add(i)
		}
	}
	return x
}

func (x *messageIndex) positionsOf(c byte) []uint64 { return x.byByte[int(c)*x.width:][:x.width] }

// find adds the last position of each occurrence of word to found. If standsAlone is true,
// an occurrence must have no letter or digit beside it.
func (x *messageIndex) find(word string, standsAlone bool, found *positionSet) {
	// matches holds the positions at which the word so far ends.
	var matches positionSet
	for i, positions := range x.positionsOf(word[0]) {
		matches[i] = positions
		if standsAlone {
			matches[i] &= x.starts[i]
		}
	}

	for _, c := range []byte(word[1:]) {
		var carry, remaining uint64
		for i, positions := range x.positionsOf(c) {
			advanced := matches[i]<<1 | carry
			carry = matches[i] >> 63
			matches[i] = advanced & positions
			remaining |= matches[i]
		}
		if remaining == 0 {
			return
		}
	}

	for i := range x.width {
		if standsAlone {
			matches[i] &= x.ends[i]
		}
		found[i] |= matches[i]
	}
}
