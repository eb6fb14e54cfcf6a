//! Tests of the server level, and of users' programs on it.

mod bounds;
mod effects;
mod evidence;
mod failure_files;
mod following;
mod noticed;
mod operator;
mod output_files;
mod overload;
mod programs;
mod reruns;
mod runs;
mod serve;
mod steps;
