//! Tests the dashboard of real members, in Chromium and over plain HTTP.

mod browser;
mod calls;
mod faults;
mod pages;
mod secured;
