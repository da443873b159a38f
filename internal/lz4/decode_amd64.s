//go:build !purego

#include "go_asm.h"
#include "textflag.h"

// The input is not trusted. Copies move whole chunks of 16 bytes, and so read and write more than a sequence needs. Two
// margins keep that excess within the slices: a sequence starts only if both are left, and literals or a match whose
// length has a further byte must also end before them.
//
// A sequence takes up to 18 bytes of SRC_MARGIN. The other 14 decode to at least 12, so no match here can be too close
// to the end of a block. DST_MARGIN holds 14 literals, a match of 18 bytes and one more chunk.
#define SRC_MARGIN 32
#define DST_MARGIN 48

// IN and OUT advance only when a sequence has passed all checks, so a jump to "leave" hands it to the caller. Addresses
// are compared as signed numbers, because the limit of a nil slice is negative.
#define IN        SI  // the sequence's token
#define OUT       DI  // where its literals go
#define OUT_START R8  // &dst[0]
#define IN_LIMIT  R9  // the end of src, less its margin
#define OUT_LIMIT R10 // the end of dst, less its margin

#define LITERALS  AX  // their number
#define LENGTH    CX  // the token, and then the length of the match less minMatch
#define DISTANCE  DX
#define REST      R11 // the input after the literals; the next token is 2 bytes further
#define TO        R12 // where the match goes
#define FROM      R13 // where it comes from

// BX is temporary.

#define COPY16(from, to) \
	MOVOU from, X0 \
	MOVOU X0, to

// ADVANCE moves IN and OUT past the sequence.
#define ADVANCE \
	LEAQ 2(REST), IN \
	LEAQ const_minMatch(TO)(LENGTH*1), OUT

// func decodeSSE2(src, dst []byte, s, d int) (nextS, nextD int)
TEXT ·decodeSSE2(SB), NOSPLIT, $0-80
	MOVQ src_base+0(FP), IN
	MOVQ src_len+8(FP), BX
	LEAQ -SRC_MARGIN(IN)(BX*1), IN_LIMIT
	ADDQ s+48(FP), IN
	MOVQ dst_base+24(FP), OUT_START
	MOVQ dst_len+32(FP), BX
	LEAQ -DST_MARGIN(OUT_START)(BX*1), OUT_LIMIT
	MOVQ d+56(FP), OUT
	ADDQ OUT_START, OUT

	PCALIGN $32

sequence:
	CMPQ IN, IN_LIMIT
	JGT  leave
	CMPQ OUT, OUT_LIMIT
	JGT  leave

	// Up to 14 literals fit in one chunk.
	MOVBLZX (IN), LENGTH
	MOVL    LENGTH, LITERALS
	SHRL    $4, LITERALS
	CMPL    LITERALS, $const_continued
	JEQ     longLiterals
	COPY16(1(IN), (OUT))
	LEAQ    1(IN)(LITERALS*1), REST
	LEAQ    (OUT)(LITERALS*1), TO

match:
	// The match must start in the output so far.
	MOVWLZX (REST), DISTANCE
	MOVQ    TO, FROM
	SUBQ    DISTANCE, FROM
	CMPQ    FROM, OUT_START
	JLT     leave
	ANDL    $15, LENGTH
	CMPL    LENGTH, $const_continued
	JEQ     longMatch

	// The match has up to 18 bytes. From a distance of 16, a chunk only needs bytes that are already written.
	CMPL    DISTANCE, $16
	JLT     closeMatch
	COPY16((FROM), (TO))
	MOVWLZX 16(FROM), BX
	MOVW    BX, 16(TO)
	ADVANCE
	JMP     sequence

longLiterals:
	// 15 to 269 literals, which must end before both margins.
	MOVBLZX 1(IN), BX
	CMPL    BX, $255
	JEQ     leave
	ADDL    BX, LITERALS
	LEAQ    2(IN)(LITERALS*1), REST
	LEAQ    (OUT)(LITERALS*1), TO
	CMPQ    REST, IN_LIMIT
	JGT     leave
	CMPQ    TO, OUT_LIMIT
	JGT     leave
	XORL    BX, BX

copyLiterals:
	COPY16(2(IN)(BX*1), (OUT)(BX*1))
	COPY16(18(IN)(BX*1), 16(OUT)(BX*1))
	ADDQ $32, BX
	CMPQ BX, LITERALS
	JLT  copyLiterals
	JMP  match

longMatch:
	// The match has 19 to 273 bytes, and must end before the margin.
	MOVBLZX 2(REST), BX
	CMPL    BX, $255
	JEQ     leave
	INCQ    REST
	ADDL    BX, LENGTH
	LEAQ    const_minMatch(TO)(LENGTH*1), BX
	CMPQ    BX, OUT_LIMIT
	JGT     leave
	CMPL    DISTANCE, $16
	JLT     closeMatch

	// Copying four chunks every time costs less than asking how many are needed. The excess is at most 45 bytes.
	COPY16((FROM), (TO))
	COPY16(16(FROM), 16(TO))
	COPY16(32(FROM), 32(TO))
	COPY16(48(FROM), 48(TO))
	ADVANCE
	CMPL LENGTH, $(64-const_minMatch)
	JLE  sequence

copyMatch:
	// The chunks up to 64(TO) are copied, and OUT is the end of the match.
	COPY16(64(FROM), 64(TO))
	COPY16(80(FROM), 80(TO))
	ADDQ $32, FROM
	ADDQ $32, TO
	LEAQ 64(TO), BX
	CMPQ BX, OUT
	JLT  copyMatch
	JMP  sequence

closeMatch:
	// The match repeats a pattern of 1 to 15 bytes. A distance of 0 is invalid.
	TESTL DISTANCE, DISTANCE
	JEQ   leave
	ADVANCE

doublePattern:
	// Only the first DISTANCE bytes of X0 are right. Appending them makes a pattern of twice the size.
	MOVOU (FROM), X0
	CMPL  DISTANCE, $8
	JGE   repeatPattern
	MOVOU X0, (TO)
	ADDQ  DISTANCE, TO
	ADDL  DISTANCE, DISTANCE
	JMP   doublePattern

repeatPattern:
	// Each store overwrites the wrong bytes of the one before.
	MOVOU X0, (TO)
	ADDQ  DISTANCE, TO
	CMPQ  TO, OUT
	JLT   repeatPattern
	JMP   sequence

leave:
	SUBQ src_base+0(FP), IN
	MOVQ IN, nextS+64(FP)
	SUBQ OUT_START, OUT
	MOVQ OUT, nextD+72(FP)
	RET
