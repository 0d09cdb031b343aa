//! The subset of classic BPF that seccomp filters use.
//!
//! Source: linux/bpf_common.h, linux/seccomp.h, seccomp(2).

/// Offsets in `struct seccomp_data`.
pub const NUMBER: u32 = 0;
pub const ARCHITECTURE: u32 = 4;

pub const LOAD: u16 = 0x20;
pub const AND: u16 = 0x54;
pub const JUMP: u16 = 0x05;
pub const IF_EQUAL: u16 = 0x15;
pub const IF_GREATER: u16 = 0x25;
pub const IF_NOT_LESS: u16 = 0x35;
pub const IF_ANY_BIT: u16 = 0x45;
pub const RETURN: u16 = 0x06;

/// `struct sock_filter`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Instruction {
    pub code: u16,
    pub if_true: u8,
    pub if_false: u8,
    pub value: u32,
}

impl Instruction {
    pub fn plain(code: u16, value: u32) -> Self {
        Self::branch(code, value, 0, 0)
    }

    pub fn branch(code: u16, value: u32, if_true: u8, if_false: u8) -> Self {
        Instruction {
            code,
            if_true,
            if_false,
            value,
        }
    }

    /// Whether the jump is taken for the accumulator `loaded`; `None` if this is not a comparison.
    pub fn holds(self, loaded: u32) -> Option<bool> {
        match self.code {
            IF_EQUAL => Some(loaded == self.value),
            IF_GREATER => Some(loaded > self.value),
            IF_NOT_LESS => Some(loaded >= self.value),
            IF_ANY_BIT => Some(loaded & self.value != 0),
            _ => None,
        }
    }
}

/// Encodes a program for the kernel.
pub fn to_bytes(program: &[Instruction]) -> Vec<u8> {
    let bytes = program.iter().flat_map(|i| {
        let [a, b] = i.code.to_ne_bytes();
        let [c, d, e, f] = i.value.to_ne_bytes();
        [a, b, i.if_true, i.if_false, c, d, e, f]
    });
    bytes.collect()
}

/// Decodes the output of [`to_bytes`].
pub fn from_bytes(bytes: &[u8]) -> Vec<Instruction> {
    let instructions = bytes
        .as_chunks()
        .0
        .iter()
        .map(|&[a, b, if_true, if_false, c, d, e, f]| {
            let code = u16::from_ne_bytes([a, b]);
            let value = u32::from_ne_bytes([c, d, e, f]);
            Instruction::branch(code, value, if_true, if_false)
        });
    instructions.collect()
}

/// Interprets a program as the kernel does; `data` holds the words of `struct seccomp_data`. `None` if it
/// ends without an action.
#[cfg(test)]
pub fn run(program: &[Instruction], data: &[u32; 16]) -> Option<u32> {
    let mut at = 0;
    let mut loaded = 0;
    while let Some(&i) = program.get(at) {
        at += 1;
        match i.code {
            LOAD => loaded = data[i.value as usize / 4],
            AND => loaded &= i.value,
            JUMP => at += i.value as usize,
            RETURN => return Some(i.value),
            _ => {
                let holds = i.holds(loaded).expect("a comparison");
                at += usize::from(if holds { i.if_true } else { i.if_false });
            }
        }
    }
    assert_eq!(at, program.len(), "a jump past the end");
    None
}
