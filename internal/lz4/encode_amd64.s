//go:build !purego

#include "go_asm.h"
#include "textflag.h"

// This follows encode.go step by step, and must write the same bytes. It needs only SSE2: a processor without TZCNT
// executes it as BSF, which has the same result for any operand but 0.

// A search needs this many bytes of src, so that a chunk of 16 fits after each of its three candidates.
#define SRC_MARGIN 18

// The spare bytes in the bound of a sequence's size. They cover the excess of every store.
#define DST_MARGIN 24

#define SRC      SI  // &src[0]; the positions below are relative to it
#define OUT      DI  // the next byte of dst
#define TABLE    R8
#define FACTOR   R9  // hashFactor << 16, which drops the two bytes that the hash does not cover
#define DONE     R10 // the position of the first byte that is not encoded
#define AT       R11 // the position of the search, and then of the match
#define LAST     R12 // the length of src, less its margin

#define DISTANCE BX
#define EARLIER  R13 // SRC - DISTANCE, so that the same position addresses the bytes that the match repeats
#define END      R14 // the position after the match
#define LITERALS R15 // their number

// AX, CX and DX are temporary.

// SWAP is table.swap for the position AT+i. It overwrites AX and R15.
#define SWAP(i, distance) \
	MOVQ    i(SRC)(AT*1), AX           \
	IMULQ   FACTOR, AX                 \
	SHRQ    $(64-const_tableBits), AX  \
	LEAQ    i(AT), distance            \
	MOVWLZX (TABLE)(AX*2), R15         \
	MOVW    distance, (TABLE)(AX*2)    \
	SUBL    R15, distance              \
	MOVWLZX distance, distance

// TRY jumps to miss unless the four bytes at AT+i repeat those at a distance, which must not be 0. It sets EARLIER.
#define TRY(i, distance, miss) \
	MOVQ  SRC, EARLIER          \
	SUBQ  distance, EARLIER     \
	MOVL  i(SRC)(AT*1), AX      \
	CMPL  AX, i(EARLIER)(AT*1)  \
	JNE   miss                  \
	TESTL distance, distance    \
	JEQ   miss

// EQUAL16 sets one bit of mask for each of the 16 bytes at END+i that continues the match.
#define EQUAL16(i, mask) \
	MOVOU    i(SRC)(END*1), X0      \
	MOVOU    i(EARLIER)(END*1), X1  \
	PCMPEQB  X1, X0                 \
	PMOVMSKB X0, mask

// PUT_LENGTH is putLength for the length in n, which it overwrites. The last byte is always stored, and OUT passes it
// only if the length needs it, because a branch would often be mispredicted.
#define PUT_LENGTH(n, again, last) \
again:                              \
	CMPQ n, $(const_continued+255)  \
	JLT  last                       \
	MOVB $255, (OUT)                \
	INCQ OUT                        \
	SUBQ $255, n                    \
	JMP  again                      \
last:                               \
	SUBQ $const_continued, n        \
	MOVB n, (OUT)                   \
	SBBQ $-1, OUT

// func encodeSSE2(t *table, src, dst []byte, done, d, stop int) (nextDone, nextD int)
TEXT ·encodeSSE2(SB), NOSPLIT, $8-96
	MOVQ t+0(FP), TABLE
	MOVQ src_base+8(FP), SRC
	MOVQ src_len+16(FP), LAST
	SUBQ $SRC_MARGIN, LAST
	MOVQ dst_base+32(FP), OUT
	MOVQ dst_len+40(FP), AX
	LEAQ -DST_MARGIN(OUT)(AX*1), AX
	MOVQ AX, outLimit-8(SP)
	ADDQ d+64(FP), OUT
	MOVQ done+56(FP), DONE
	MOVQ DONE, AT
	MOVQ $const_hashFactor, FACTOR
	SHLQ $16, FACTOR

	PCALIGN $32

find:
	// Record three positions, and take the first that has a match.
	CMPQ AT, LAST
	JGT  leave
	SWAP(0, DISTANCE)
	SWAP(1, CX)
	SWAP(2, DX)
	TRY(0, DISTANCE, second)
	JMP  found

second:
	TRY(1, CX, third)
	INCQ AT
	MOVL CX, DISTANCE
	JMP  found

skip:
	// The step grows with the distance from the last match.
	MOVQ AT, AX
	SUBQ DONE, AX
	SHRQ $5, AX
	LEAQ 3(AT)(AX*1), AT
	JMP  find

third:
	TRY(2, DX, skip)
	ADDQ $2, AT
	MOVL DX, DISTANCE

found:
	LEAQ const_minMatch(AT), END

forwards:
	// Extend the match by 32 bytes at a time, while lastLiterals remain after them.
	LEAQ   (32+const_lastLiterals-SRC_MARGIN)(END), AX
	CMPQ   AX, LAST
	JGT    forwardsNearEnd
	EQUAL16(0, AX)
	EQUAL16(16, CX)
	SHLL   $16, CX
	LEAL   1(AX)(CX*1), AX                     // adding 1 leaves the lowest set bit at the first difference
	TESTL  AX, AX
	JEQ    allEqual
	TZCNTL AX, AX
	ADDQ   AX, END

backwards:
	// Extend the match back into the literals. One comparison of 8 bytes settles the usual case without a branch that
	// depends on them. The marker bit limits its count to 7.
	MOVQ    AT, LITERALS
	SUBQ    DONE, LITERALS
	LEAQ    8(DISTANCE), AX
	CMPQ    AT, AX
	JLT     backwardsByByte
	MOVQ    -8(SRC)(AT*1), AX
	XORQ    -8(EARLIER)(AT*1), AX
	ORQ     $0x80, AX
	BSWAPQ  AX
	TZCNTQ  AX, AX
	SHRL    $3, AX
	CMPQ    AX, LITERALS
	CMOVQGT LITERALS, AX
	SUBQ    AX, AT
	SUBQ    AX, LITERALS
	CMPL    AX, $7
	JEQ     backwardsByByte

write:
	// DX is the length less minMatch. The bound of the sequence's size is that of encodeMatches.
	LEAQ -const_minMatch(END), DX
	SUBQ AT, DX
	LEAQ (LITERALS)(DX*1), AX
	SHRQ $7, AX
	ADDQ LITERALS, AX
	ADDQ OUT, AX
	CMPQ AX, outLimit-8(SP)
	JGT  leave

	// The token has both lengths, each limited to 15.
	MOVL    $const_continued, AX
	MOVL    $const_continued, CX
	CMPQ    LITERALS, AX
	CMOVQLT LITERALS, AX
	CMPQ    DX, CX
	CMOVQLT DX, CX
	SHLL    $4, AX
	ORL     CX, AX
	MOVB    AX, (OUT)
	INCQ    OUT

	MOVQ LITERALS, AX
	PUT_LENGTH(AX, moreLiterals, lastOfLiterals)
	ADDQ SRC, DONE // an address until the sequence is written
	XORL AX, AX

copyLiterals:
	MOVOU (DONE)(AX*1), X0
	MOVOU X0, (OUT)(AX*1)
	ADDQ  $16, AX
	CMPQ  AX, LITERALS
	JLT   copyLiterals

	MOVW DISTANCE, (OUT)(LITERALS*1)
	LEAQ 2(OUT)(LITERALS*1), OUT
	PUT_LENGTH(DX, moreLength, lastOfLength)

	MOVQ END, DONE
	MOVQ END, AT
	CMPQ DONE, stop+72(FP)
	JLT  find

leave:
	MOVQ DONE, nextDone+80(FP)
	SUBQ dst_base+32(FP), OUT
	MOVQ OUT, nextD+88(FP)
	RET

allEqual:
	ADDQ $32, END
	JMP  forwards

forwardsNearEnd:
	// This is matchEnd, with 8 bytes at a time.
	LEAQ   (8+const_lastLiterals-SRC_MARGIN)(END), AX
	CMPQ   AX, LAST
	JGT    backwards
	MOVQ   (SRC)(END*1), AX
	XORQ   (EARLIER)(END*1), AX
	JNE    differ
	ADDQ   $8, END
	JMP    forwardsNearEnd

differ:
	TZCNTQ AX, AX
	SHRL   $3, AX
	ADDQ   AX, END
	JMP    backwards

backwardsByByte:
	// Stop at the previous match, at the start of src, or at a difference.
	TESTQ   LITERALS, LITERALS
	JEQ     write
	CMPQ    AT, DISTANCE
	JLE     write
	MOVBLZX -1(SRC)(AT*1), AX
	CMPB    AX, -1(EARLIER)(AT*1)
	JNE     write
	DECQ    AT
	DECQ    LITERALS
	JMP     backwardsByByte
