package budget

import (
	"encoding/binary"
	"errors"
)

// Report is what a node of a cluster tells another about its memory.
type Report struct {
	Free        int64 // of the sender's budget
	Coordinator int64 // bytes of the members of groups, if the sender coordinates them
	Led         []Led // the partitions that the sender leads and the receiver follows
}

// Led is the state of one partition on its leader.
type Led struct {
	Topic     uint64
	Partition uint32
	Sizes     Sizes
}

// ErrReport is the error of Report.Decode.
var ErrReport = errors.New("malformed memory report")

// AppendTo encodes the report as signed varints.
//
//	free | coordinator | number of kinds | any number of ( topic | partition | the bytes of each kind )
func (r *Report) AppendTo(dst []byte) []byte {
	dst = binary.AppendVarint(dst, r.Free)
	dst = binary.AppendVarint(dst, r.Coordinator)
	dst = binary.AppendVarint(dst, int64(Kinds))
	for i := range r.Led {
		led := &r.Led[i]
		dst = binary.AppendVarint(dst, int64(led.Topic))
		dst = binary.AppendVarint(dst, int64(led.Partition))
		for _, bytes := range led.Sizes {
			dst = binary.AppendVarint(dst, bytes)
		}
	}
	return dst
}

// Decode reads what AppendTo wrote. A later release may report more kinds of state than this one knows. Their sizes
// count as Partitions, so that the total stays right.
func (r *Report) Decode(b []byte) error {
	malformed := false
	next := func() int64 {
		value, n := binary.Varint(b)
		if n <= 0 {
			malformed = true
			return 0
		}
		b = b[n:]
		return value
	}
	*r = Report{Free: next(), Coordinator: next()}
	kinds := next()
	for len(b) > 0 && !malformed {
		led := Led{Topic: uint64(next()), Partition: uint32(next())}
		for i := int64(0); i < kinds && !malformed; i++ {
			kind := Partitions
			if i < int64(Kinds) {
				kind = Kind(i)
			}
			led.Sizes[kind] += next()
		}
		r.Led = append(r.Led, led)
	}
	if malformed {
		return ErrReport
	}
	return nil
}
